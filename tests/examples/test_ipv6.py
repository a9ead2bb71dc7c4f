"""Starts real nodes with the chart's value ``ipv6``, and joins them with ``run``.

Each node gets namespaces like those of a pod: its own addresses, a short host name, and the
kubelet's hosts file. That file also stands in for DNS.
"""

import os
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import requests

from couchdiscover_sandbox import controllers
from couchdiscover_sandbox.http import Loop
from couchdiscover_sandbox.kubernetes import KubernetesApi, kubeconfig
from tests.support.manifests.helm import CLUSTER_CHART, render
from tests.support.network import SIX
from tests.support.waiting import wait_until

BRIDGE = f"""
ip link set lo up
ip link add pods type bridge
ip link set pods up
ip addr add {SIX}99/64 dev pods nodad
"""
DOMAIN = "db-couchdb-nodes.default.svc.cluster.example"
"""The chart must work with a cluster domain that it does not know."""

ADDRESSES = {f"db-couchdb-{number}": f"{SIX}1{number}" for number in range(3)}
LOGIN = "admin", "password"
LOCAL_D = "/opt/couchdb/etc/local.d"


class Pod:
    """A set of namespaces, and a folder for its volumes."""

    def __init__(self, name, folder, stack, *, has_ipv4):
        self.name, self._folder, self._stack = name, folder, stack
        number, four = name[-1], f"10.0.0.1{name[-1]}"
        hosts = ["127.0.0.1 localhost", "::1 localhost"]
        hosts += [f"{address}\t{pod}.{DOMAIN}\t{pod}" for pod, address in ADDRESSES.items()]
        hosts += [f"{four}\t{name}.{DOMAIN}\t{name}"] * has_ipv4
        for part in ("local.d", "data", "image"):
            (folder / part).mkdir(parents=True)
        (folder / "hosts").write_text("\n".join(hosts) + "\n")
        script = f"hostname {name}; mount --bind {folder}/hosts /etc/hosts; echo; exec sleep 3600"
        unshare = ["unshare", "--net", "--uts", "--mount", "sh", "-ec", script]
        holder = subprocess.Popen(unshare, stdout=subprocess.PIPE)
        self._end_later(holder)
        assert holder.stdout
        holder.stdout.readline()
        self._enter = ["nsenter", f"--target={holder.pid}", "--net", "--uts", "--mount"]
        link = f"ip link add pod{number} type veth peer eth0 netns {holder.pid}"
        subprocess.check_call(["sh", "-ec", f"{link}; ip link set pod{number} master pods up"])
        setup = f"ip link set lo up; ip link set eth0 up; ip addr add {ADDRESSES[name]}/64 dev eth0"
        setup += " nodad" + f"; ip addr add {four}/24 dev eth0" * has_ipv4
        assert self.start("sh", "-ec", setup).wait() == 0

    def start(self, *command, **variables):
        """Starts a container."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self._folder), **variables}
        process = subprocess.Popen([*self._enter, *command], env=environment)
        self._end_later(process)
        return process

    def _end_later(self, process):
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def start_couchdb(self, home, containers, config_files):
        """Runs the chart's first container, and starts CouchDB as the official image would."""
        folder, local_d = self._folder, str(self._folder / "local.d")
        script = containers["copy-config"]["command"][-1].replace(LOCAL_D, f"{folder}/image")
        names = dict.fromkeys(("POD", "POD_IN_LABEL"), self.name)
        volumes = dict.fromkeys(("VOLUME", "DATA"), f"{folder}/data")
        assert self.start("sh", "-c", script, LOCAL_D=local_d, **names, **volumes).wait() == 0
        (folder / "vm.args").write_text("-setcookie cookie\n-noinput\n+S 2:2\n+sbwt none\n")
        (folder / "image.ini").write_text(
            f"[chttpd]\nbind_address = any\n[smoosh]\nstate_dir = {folder}\n"
            f"[couchdb]\ndatabase_dir = {folder}/data\nview_index_dir = {folder}/data\n"
            f"[log]\nlevel = error\n[chttpd_auth]\nsecret = secret\niterations = 10\n"
        )
        for name, text in config_files.items():
            (folder / name).write_text(text)
        (folder / "local.d" / "docker.ini").write_text("[admins]\n{} = {}\n".format(*LOGIN))
        files = [f"{folder}/image.ini", f"{folder}/chart.ini", *sorted(Path(local_d).glob("*.ini"))]
        (flags,) = (v["value"] for v in containers["couchdb"]["env"] if v["name"] == "ERL_FLAGS")
        self._stack.callback(
            subprocess.call, [*self._enter, *map(str, home.glob("erts-*/bin/epmd")), "-kill"]
        )
        self.start(
            f"{home}/bin/couchdb",
            ERL_FLAGS=flags.replace("/opt/couchdb/etc", str(folder)),
            ERL_INETRC=f"{local_d}/inetrc",
            COUCHDB_ARGS_FILE=f"{folder}/vm.args",
            COUCHDB_INI_FILES=" ".join(map(str, [f"{home}/etc/default.ini", *files])),
        )

    def ask(self, path, method="GET", port=5984):
        """Sends a request to the pod's first address, as the kubelet's probes do."""
        with suppress(requests.ConnectionError):
            url = f"http://[{ADDRESSES[self.name]}]:{port}{path}"
            return requests.request(method, url, auth=LOGIN, json={}, timeout=30)
        return None


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def serve_api(objects, stack):
    """Serves the StatefulSet, its Service and the pods' addresses, and returns the URL."""
    api, loop = KubernetesApi(), Loop()
    stack.callback(loop.close)
    statefulset, service = objects["StatefulSet/db-couchdb"], objects["Service/db-couchdb-nodes"]
    labels, name = (
        statefulset["spec"]["template"]["metadata"]["labels"],
        service["metadata"]["name"],
    )
    pods = [
        controllers.Pod(pod, "default", pod, labels, name, address, ready=False)
        for pod, address in ADDRESSES.items()
    ]
    for each in (statefulset, service, *controllers.endpoint_slices(service, pods)):
        api.put(each)
    return api.serve(loop, f"{SIX}99")


@pytest.mark.slow
@pytest.mark.own_network(BRIDGE)
@pytest.mark.parametrize("has_ipv4", [False, True], ids=["only IPv6", "both families"])
def test_the_pods_form_a_cluster(real_home, tmp_path, stack, has_ipv4):
    values = "ipv6=true", "config.couchdb.uuid=abc", "metrics.clients[0].ipBlock.cidr=::/0"
    objects = render(CLUSTER_CHART, *values)
    spec = objects["StatefulSet/db-couchdb"]["spec"]["template"]["spec"]
    containers = {container["name"]: container for container in spec["initContainers"]}
    (tmp_path / "kubeconfig").write_text(kubeconfig(serve_api(objects, stack), "default"))
    pods = [Pod(name, tmp_path / name, stack, has_ipv4=has_ipv4) for name in ADDRESSES]
    for pod in pods:
        pod.start_couchdb(real_home, containers, objects["ConfigMap/db-couchdb"]["data"])
    wait_until(lambda: all(pod.ask("/") is not None for pod in pods), 90)  # the startup probe

    variables = {
        "KUBECONFIG": str(tmp_path / "kubeconfig"),
        "COUCHDISCOVER_VIA": "direct",
        "PYTHONPATH": os.pathsep.join(sys.path),
        **dict(zip(("COUCHDB_USER", "COUCHDB_PASSWORD"), LOGIN, strict=True)),
    }
    command = sys.executable, "-m", "couchdiscover", *containers["couchdiscover"]["args"]
    runs = [pod.start(*command, "--timeout=1m", POD_NAME=pod.name, **variables) for pod in pods]
    assert [run.wait() for run in runs] == [0, 0, 0]

    assert pods[0].ask("/orders", "PUT")
    assert pods[1].ask("/orders/one?w=3", "PUT")
    for pod in pods:
        assert pod.ask("/_up")
        assert pod.ask("/orders/one")
        assert pod.ask("/_node/_local/_prometheus", port=17986)
        members = pod.ask("/_membership")
        assert members
        assert members.json()["all_nodes"] == [f"couchdb@{name}.{DOMAIN}" for name in ADDRESSES]
