"""Simulated nodes must read ``[chttpd] authentication_handlers`` as real nodes do.

Otherwise a rehearsal could accept manifests with which nobody can log in.
"""

from couchdiscover.couch.releases import Behaviour
from tests.support.setups.nodes import ask

FIRST = "couchdb-0"
LONG_NAMES = (
    "{couch_httpd_auth, cookie_authentication_handler}, "
    "{chttpd_auth, default_authentication_handler}"
)


def test_a_release_with_short_names_ignores_the_handlers_of_another_module(any_sandbox):
    sandbox = any_sandbox(1, ini={"chttpd": {"authentication_handlers": LONG_NAMES}})
    is_ignored = Behaviour.SHORT_HANDLER_NAMES.holds_in(ask(sandbox, FIRST, "/")["version"])
    handlers = ask(sandbox, FIRST, "/_session")["info"]["authentication_handlers"]
    assert handlers == (["default"] if is_ignored else ["cookie", "default"])
