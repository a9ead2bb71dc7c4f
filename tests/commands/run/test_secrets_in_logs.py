"""CouchDB logs each setting that changes, so ``run`` must not send it a secret that it has."""

import pytest

from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run


@pytest.mark.slow
@pytest.mark.in_ci
def test_no_log_has_a_secret(real_sandbox):
    """These nodes do not mask the session secret, as our manifests would make them."""
    sandbox = form_cluster(real_sandbox(2))
    sandbox.scale(3)
    logs = [run(sandbox).expect(0).err]
    sandbox.lose_volume("couchdb-1")
    logs.append(run(sandbox, "--log-level=debug", pod="couchdb-1").expect(0).err)
    logs += (node.read_log() for node in sandbox.nodes.values() if isinstance(node, RealNode))
    secrets = sandbox.deployment.secret, sandbox.deployment.password, sandbox.deployment.cookie
    assert all(secrets)
    assert [secret for secret in secrets if secret in "".join(logs)] == []
