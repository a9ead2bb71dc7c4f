"""Guards the lifetime of the short session that stops a paused run from writing.

The session must last for some seconds, whichever session timeout is configured in CouchDB.
"""

import base64
import time

import pytest
import requests

from couchdiscover.couch.sessions import expiring_session
from tests.support.setups.nodes import ask, put


@pytest.mark.parametrize(
    ("new", "old", "timeout"),
    [("", "", 600), ("", "86400", 86400), ("300", "86400", 300), ("1h", "60", 60)],
)
def test_the_timeout_is_the_one_that_couchdb_uses(new, old, timeout):
    """``new`` is the timeout in ``[chttpd_auth]``, and ``old`` in ``[couch_httpd_auth]``."""
    config = {
        "admins": {"ann": "-pbkdf2-00,salt,10"},
        "chttpd_auth": {"secret": "s", "timeout": new},
        "couch_httpd_auth": {"timeout": old},
    }
    session = base64.urlsafe_b64decode(f"{expiring_session(config, 'ann', 100_000, 5)}==")
    issued_at = int(session.split(b":")[1], 16)  # a session is user:time:signature
    assert issued_at + timeout == 100_005


@pytest.mark.slow
def test_real_nodes_accept_it_until_it_expires(real_sandbox):
    sandbox, config = real_sandbox(1), "/_node/_local/_config"
    host, port = sandbox.address("couchdb-0")

    def status(seconds):
        settings = ask(sandbox, "couchdb-0", config)
        session = expiring_session(settings, sandbox.deployment.user, time.time(), seconds)
        headers = {"Cookie": f"AuthSession={session}", "Accept": "application/json"}
        url = f"http://{host}:{port}{config}/log"
        return requests.get(url, headers=headers, proxies={"no_proxy": host}).status_code

    for setting in ("couch_httpd_auth/300", "couch_httpd_auth/86400", "chttpd_auth/120"):
        section, timeout = setting.split("/")
        put(sandbox, "couchdb-0", f"{config}/{section}/timeout", timeout)
        assert (status(60), status(-1)) == (200, 401), setting
