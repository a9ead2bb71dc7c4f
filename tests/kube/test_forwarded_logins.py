"""Logins through a forwarded port, on real nodes.

CouchDB counts these failed logins against the pod's own address, so a lockout would also break
probes that log in. The rules themselves are tested in ``tests/observe/test_failed_logins.py``.
"""

import pytest
import requests

from tests.support.running.laptop import Laptop
from tests.support.running.runs import form_cluster
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WRONG = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": "of-another-cluster"}


@pytest.fixture
def laptop(tmp_path):
    return Laptop.with_kubectl(tmp_path)


def report_readiness(sandbox, monkeypatch, *, is_ready):
    monkeypatch.setattr(sandbox, "is_ready", lambda pod: is_ready)
    sandbox.publish()


def test_a_first_start_without_a_readiness_probe_is_not_blamed(real_sandbox, laptop, monkeypatch):
    """Without a probe, a pod is Ready before CouchDB has hashed its password."""
    sandbox = real_sandbox(2, running=False)
    sandbox.edit_container(readinessProbe=None)
    report_readiness(sandbox, monkeypatch, is_ready=True)
    running = laptop.start(sandbox, "run")
    wait_until(lambda: bool(laptop.calls))
    for pod in sandbox.pods:
        sandbox.start(pod)
    running.wait(90).expect(0)


def test_probes_that_log_in_keep_working_after_two_wrong_commands(
    real_sandbox, laptop, monkeypatch
):
    """With require_valid_user, both probes of the official chart log in from 127.0.0.1."""
    sandbox = form_cluster(real_sandbox(2))
    configure(sandbox, sandbox.pods, "chttpd/require_valid_user", "true")
    report_readiness(sandbox, monkeypatch, is_ready=False)
    login = sandbox.deployment.user, sandbox.deployment.password
    urls = ["http://{}:{}/_up".format(*sandbox.address(pod)) for pod in sandbox.pods]
    for command in ("run", "scale --replicas=2"):
        laptop.start(sandbox, *command.split(), **WRONG).wait(60).expect(5)
    with requests.Session() as probe:
        probe.trust_env = False
        assert [probe.get(url, auth=login, timeout=20).status_code for url in urls] == [200, 200]
    laptop.start(sandbox, "run").wait(60).expect(0)
