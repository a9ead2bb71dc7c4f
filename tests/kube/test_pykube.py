"""Documents the flaws of pykube that ``couchdiscover/kube/`` works around.

If a test fails with a new release of pykube, our workaround may no longer be needed.
``test_kube.py`` shows what couchdiscover does in the same cases.
"""

import base64
import json
import tempfile
from unittest.mock import patch

import pykube
import pytest
import yaml

from couchdiscover_sandbox.http import Response, Wire
from tests.support.stubs.api import SECRET, TOKEN, kubeconfig


def read_secret(config, **options):
    client = pykube.HTTPClient(config, **options)
    client.session.trust_env = False
    pykube.Secret.objects(client, namespace="db").get_by_name("s")


def with_cluster(server, **values):
    document = kubeconfig(server)
    document["clusters"][0]["cluster"] |= values
    return document


def test_it_parses_yaml_in_python(tmp_path):
    (tmp_path / "config").write_text("{}")
    with patch("yaml.load", wraps=yaml.load) as load:
        pykube.KubeConfig.from_file(tmp_path / "config")
    assert load.call_args.args[1] is yaml.SafeLoader


def test_it_cannot_merge_files(tmp_path):
    path = tmp_path / "config"
    path.write_text(json.dumps(kubeconfig("http://a")))
    with pytest.raises(pykube.PyKubeError, match="not found"):
        pykube.KubeConfig.from_file(f"{path}:{path}")


def test_it_needs_the_files_of_all_entries():
    document = kubeconfig("http://a")
    document["users"].append({"name": "old", "user": {"client-key": "/deleted"}})
    with pytest.raises(pykube.PyKubeError, match="does not exist"):
        _ = pykube.KubeConfig(document).user


def test_it_takes_an_empty_value_for_a_path():
    config = pykube.KubeConfig(with_cluster("http://a", **{"certificate-authority": ""}))
    with pytest.raises(pykube.PyKubeError, match="relative path"):
        _ = config.cluster


def test_it_takes_localhost_for_a_missing_server():
    config = pykube.KubeConfig(kubeconfig("") | {"clusters": [{"name": "c", "cluster": {}}]})
    assert config.cluster["server"] == "http://localhost"


def test_it_ignores_proxy_url_token_file_and_as(api, tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    document = with_cluster(api.url, **{"proxy-url": "http://127.0.0.1:1"})
    document["users"][0]["user"] = {"tokenFile": str(tmp_path / "token"), "as": "reader"}
    read_secret(pykube.KubeConfig(document))
    assert not {"authorization", "impersonate-user"} & api.requests[0].headers.keys()


def test_it_reads_the_token_once_and_keeps_its_line_break(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "1")
    for name in ("token", "namespace"):
        (tmp_path / name).write_text("old\n")
    config = pykube.KubeConfig.from_service_account(tmp_path)
    (tmp_path / "token").write_text("new")
    config.reload()
    assert config.user["token"] == "old\n"


def test_it_leaves_keys_in_files(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    user = {"client-key-data": base64.b64encode(b"key").decode()}
    pykube.KubeConfig(kubeconfig("http://a", **user)).user["client-key"].filename()
    assert [path.read_text() for path in tmp_path.iterdir()] == ["key"]


def test_it_runs_only_old_plugins_and_for_each_request(api, tmp_path):
    script = f"""echo >> {tmp_path}/runs; echo '{{"status": {{"token": "t"}}}}'"""

    def config(version):
        plugin = {"command": "sh", "args": ["-c", script]}
        plugin["apiVersion"] = f"client.authentication.k8s.io/{version}"
        return pykube.KubeConfig(kubeconfig(api.url, "", exec=plugin))

    with pytest.raises(NotImplementedError):
        read_secret(config("v1"))
    client = pykube.HTTPClient(config("v1beta1"))
    client.session.trust_env = False
    for _ in range(2):
        client.get(url="secrets/s")
    assert (tmp_path / "runs").read_text() == "\n\n"


def test_it_misspells_the_kind_of_endpoints():
    assert pykube.Endpoint.kind == "Endpoint"


def test_it_follows_redirects_with_the_token(api):
    elsewhere = api.url.replace("127.0.0.1", "localhost")
    api.answers = [Response(302, {}, {"location": elsewhere}), SECRET]
    read_secret(pykube.KubeConfig(kubeconfig(api.url)))
    assert api.requests[1].headers["authorization"] == f"Bearer {TOKEN}"


def test_it_raises_key_error_for_an_odd_error(api):
    api.answers = [Response(503, {"error": "of a load balancer"})]
    with pytest.raises(KeyError):
        read_secret(pykube.KubeConfig(kubeconfig(api.url)))


def test_its_timeout_applies_to_each_read(api):
    body = b'{"kind": "Secret"}'
    head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (len(body) + 12)
    api.answers = [Wire((head, *[0.1, b" "] * 12, body))]
    read_secret(pykube.KubeConfig(kubeconfig(api.url)), timeout=1.0)
