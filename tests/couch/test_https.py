"""Guards against sending the password over HTTPS to a node with an invalid certificate.

We connect to a pod's IP address, but its certificate is issued for its host name, so it must be
verified against that name.
"""

import ssl

import pytest
import trustme

from tests.support.running.runs import run

DOMAIN = "couchdb.default.svc.cluster.local"
NAMES = [f"couchdb-{n}.{DOMAIN}" for n in range(3)]


@pytest.fixture
def authority(tmp_path):
    """A CA, whose certificate is in ``ca.pem``."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    return authority


def encrypted(make, authority, names):
    """Two nodes with a certificate for these names."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(*names).configure_cert(context)
    return make(2, tls=context)


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_cluster_forms_and_grows_with_a_ca_from_each_source(make_sandbox, authority, tmp_path):
    sandbox = encrypted(make_sandbox, authority, NAMES)
    right, missing = str(tmp_path / "ca.pem"), str(tmp_path / "missing.pem")
    ended = run(sandbox, SSL_CERT_FILE=missing)
    assert ended.code == 2
    assert f"Cannot read CA certificates from {missing}" in ended.json["message"]
    assert run(sandbox, SSL_CERT_FILE=right).code == 0
    assert run(sandbox, REQUESTS_CA_BUNDLE=right, SSL_CERT_FILE=missing).code == 0
    assert run(sandbox, "check", "--ca-file", right, REQUESTS_CA_BUNDLE=missing).code == 0
    sandbox.scale(3)
    assert run(sandbox, pod="couchdb-2", COUCHDISCOVER_CA_FILE=right).code == 0


def test_plain_http_needs_no_ca(make_sandbox):
    assert run(make_sandbox(1), SSL_CERT_FILE="/missing").code == 0


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("names", [NAMES, [NAMES[1]]], ids=["no ca", "another pod's"])
def test_a_node_with_an_invalid_certificate_gets_no_request(
    make_sandbox, authority, tmp_path, names
):
    """A node with an invalid certificate gets no password."""
    sandbox = encrypted(make_sandbox, authority, names)
    words = [] if names == NAMES else ["--ca-file", str(tmp_path / "ca.pem")]
    ended = run(sandbox, "--timeout", "5s", *words).expect(4, steps=[])
    assert "couchdb-0" in ended.json["message"]
    assert "couchdb-0" not in {request.pod for request in ended.requests}
    run(sandbox, "check", *words).expect(3, *([] if words else ["for CouchDB, set --ca-file"]))
    assert run(sandbox, "--insecure-skip-tls-verify").code == 0


@pytest.mark.slow
def test_each_node_with_its_own_certificate(real_sandbox, authority, tmp_path):
    def certificate(host):
        path = tmp_path / f"{host}.pem"
        authority.issue_cert(host).private_key_and_cert_chain_pem.write_to_path(path)
        return path

    sandbox = real_sandbox(2, certificates=certificate)
    trusting = {"COUCHDISCOVER_CA_FILE": str(tmp_path / "ca.pem")}
    assert run(sandbox, **trusting).code == 0
    assert run(sandbox, "check", **trusting).code == 0
