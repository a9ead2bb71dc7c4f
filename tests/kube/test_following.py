"""Guards against useless advice when Kubernetes or CouchDB cannot be reached.

Each test causes such a failure, and then does literally what the message says.
"""

import json
import ssl
from dataclasses import dataclass
from pathlib import Path

import pytest
import trustme

from couchdiscover.kube import access
from couchdiscover_sandbox.http import SERVERS
from tests.support.checks.advice import assert_readable
from tests.support.running.laptop import Laptop, hide_pods
from tests.support.running.runs import run, start
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.situations import make_cluster
from tests.support.stubs.api import TOKEN, kubeconfig
from tests.support.stubs.proxy import running_proxy

pytestmark = pytest.mark.slow


@dataclass
class Remote:
    """A cluster with data, whose API also has a port with TLS. ``folder`` has its ``ca.crt``."""

    sandbox: Sandbox
    folder: Path
    port: int

    def config(self, host="127.0.0.1", **user):
        document = kubeconfig(f"https://{host}:{self.port}", **user)
        document["clusters"][0]["cluster"]["certificate-authority"] = "ca.crt"
        return document

    def run(self, config, **environment):
        """Runs the command with this kubeconfig, through real sockets."""
        path = self.folder / "kubeconfig"
        path.write_text(json.dumps(config))
        return start(self.sandbox, "run", pod=None, KUBECONFIG=str(path), **environment).wait()


@pytest.fixture
def remote(make_sandbox, loop, tmp_path):
    sandbox, authority = make_cluster(make_sandbox, token=TOKEN), trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.crt")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1", "api.example").configure_cert(tls)
    host, port = sandbox.api.url.removeprefix("http://").split(":")
    server = loop.serve(SERVERS[host, int(port)].handler, "127.0.0.1", tls=tls)
    yield Remote(sandbox, tmp_path, server.port)
    loop.stop(server)
    assert_readable(sandbox, {("orders", "first")})


def assert_advice(ended, code, advice):
    ended.expect(code, advice)


def test_a_kubeconfig_is_corrected(remote):
    impersonating = remote.config(**{"as": "somebody"})
    assert_advice(remote.run(impersonating), 2, "`as`. Use a token")
    without_server = remote.config()
    del without_server["clusters"][0]["cluster"]["server"]
    assert_advice(remote.run(without_server), 2, "has no server. Correct the file")
    assert remote.run(remote.config()).code == 0


def test_a_credential_plugin_is_installed(remote):
    plugin = {"apiVersion": "client.authentication.k8s.io/v1", "command": "./plugin"}
    config = remote.config(token=None, exec=plugin)
    assert_advice(remote.run(config), 5, "Install it or log in again")
    path = remote.folder / "plugin"
    path.write_text(f"#!/bin/sh\necho '{json.dumps({'status': {'token': TOKEN}})}'\n")
    path.chmod(0o700)
    assert remote.run(config).code == 0


def test_a_proxy_is_corrected(remote):
    config = remote.config("api.example")
    with running_proxy() as proxy:
        ended = remote.run(config, HTTPS_PROXY=f"http://me:a/b@{proxy.address}")
        assert_advice(ended, 2, "Use http://HOST:PORT, and percent-encode special characters")
        ended = remote.run(config, HTTPS_PROXY=f"socks5://{proxy.address}")
        assert_advice(ended, 2, "Use such a proxy, or run `kubectl proxy` and use its address")
        assert remote.run(config, HTTPS_PROXY=f"http://me:a%2Fb@{proxy.address}").code == 0
    local = kubeconfig(remote.sandbox.api.url)  # `kubectl proxy` also has plain HTTP on loopback
    assert remote.run(local, HTTPS_PROXY=f"socks5://{proxy.address}").code == 0


def test_the_token_is_mounted(remote, monkeypatch):
    monkeypatch.setattr(access, "SERVICE_ACCOUNT", remote.folder)
    monkeypatch.setattr(access, "DEFAULT_FILE", str(remote.folder / "none"))  # not the developer's
    in_pod = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(remote.port)}
    ended = run(remote.sandbox, pod="couchdb-1", KUBECONFIG="", **in_pod)
    assert_advice(ended, 2, "Set automountServiceAccountToken: true")
    (remote.folder / "token").write_text(TOKEN)
    (remote.folder / "namespace").write_text("default")
    assert run(remote.sandbox, pod="couchdb-1", KUBECONFIG="", **in_pod).code == 0


def test_the_ca_of_couchdb_is_named(make_sandbox, tmp_path):
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("*.couchdb.default.svc.cluster.local").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    sandbox = make_sandbox(1, tls=tls)
    assert_advice(run(sandbox, "check"), 3, "for CouchDB, set --ca-file")
    for command in ("run", "check"):
        assert run(sandbox, command, f"--ca-file={tmp_path / 'ca.pem'}").code == 0


def test_kubectl_is_installed_and_permitted(remote):
    sandbox = remote.sandbox
    hide_pods(sandbox)
    assert_advice(run(sandbox, "--via=auto", PATH=str(remote.folder)), 2, "Install kubectl")
    laptop, error = Laptop.with_kubectl(remote.folder), remote.folder / "error"
    error.write_text('pods "couchdb-0" is forbidden: cannot create resource "pods/portforward"')
    assert_advice(laptop.start(sandbox, "run").wait(), 5, "Grant `create` on pods/portforward")
    error.unlink()
    assert laptop.start(sandbox, "run").wait().code == 0


def test_the_route_is_direct(remote):
    ended = run(remote.sandbox, "--via=port-forward", PATH="")
    assert_advice(ended, 2, "can reach the pods' addresses, use --via direct")
    assert run(remote.sandbox, "--via=direct", PATH="").code == 0
