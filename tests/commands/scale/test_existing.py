"""Finding and scaling a cluster that another Helm chart manages.

The user runs the two phases of ``scale`` by hand, around ``helm upgrade``. These tests guard
against printed commands that do not work, and against resizing a cluster without persistent
volumes.
"""

import pytest

from tests.support.checks.advice import assert_readable
from tests.support.pages.markdown import code
from tests.support.running.runs import run
from tests.support.setups.situations import make_cluster


def of_helm(make, nodes):
    sandbox = make_cluster(make, nodes)
    sandbox.edit_statefulset("metadata", annotations={"meta.helm.sh/release-name": "db"})
    return sandbox


@pytest.mark.parametrize("name", ["", "wrong"], ids=["no name", "wrong name"])
@pytest.mark.parametrize("sees_all", [True, False], ids=["all namespaces", "one namespace"])
def test_check_lists_what_it_may_see(make_sandbox, name, sees_all):
    sandbox = make_cluster(make_sandbox, 1)
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    sandbox.api.put(statefulset | {"metadata": {"namespace": "a", "name": "shop"}})
    sandbox.api.put({"kind": "StatefulSet", "metadata": {"name": "redis"}})
    if not sees_all:
        sandbox.api.forbid("list", "statefulsets")
        sandbox.api.allow("list", "statefulsets", namespace="default")
    ended = run(sandbox, "check", COUCHDISCOVER_STATEFULSET=name)
    _, _, listing = ended.last_line.partition("These have CouchDB: ")
    options = code(listing)
    assert ended.code == (3 if name else 2)
    in_other_namespaces = ["-n a -s shop"] if sees_all else []
    assert options == ["-n default -s couchdb", *in_other_namespaces]
    assert run(sandbox, "check", *options[0].split(), COUCHDISCOVER_STATEFULSET=name).code == 0


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [(3, 5), (5, 3)])
def test_the_last_line_gives_the_commands(make_sandbox, old, new):
    sandbox, words = of_helm(make_sandbox, old), ("scale", f"--replicas={new}")
    commands = code(run(sandbox, *words).expect(2, written=set()).last_line)
    for options in (["--dry-run"], ["--dry-run", "--force-replicas"]):
        assert code(run(sandbox, *words, *options).expect(3, written=set()).last_line) == commands
    before, upgrade, after = map(str.split, commands)
    assert upgrade == ["helm", "upgrade"]
    run(sandbox, *before[1:]).expect(0)
    assert sandbox.replicas == old
    sandbox.scale(new)
    run(sandbox, *after[1:]).expect(0)
    assert run(sandbox, "check").problems == {}
    assert {request.method for request in sandbox.api.requests} == {"GET"}
    assert_readable(sandbox, {("orders", "first")})


@pytest.mark.parametrize("option", ["--dry-run", "--phase=before"])
@pytest.mark.parametrize("has_backups", [False, True], ids=["no PVC", "a PVC for backups"])
def test_without_volumes_the_size_stays(make_sandbox, option, has_backups):
    sandbox = of_helm(make_sandbox, 4)
    statefulset = sandbox.api.get("StatefulSet", "default", "couchdb")
    pod = statefulset["spec"]["template"]["spec"]
    pod["volumes"] = [{"name": "data", "emptyDir": {}}]
    statefulset["spec"]["volumeClaimTemplates"] = []
    if has_backups:
        statefulset["spec"]["volumeClaimTemplates"].append({"metadata": {"name": "backups"}})
        pod["containers"][0]["volumeMounts"].append({"name": "backups", "mountPath": "/b"})
    sandbox.api.put(statefulset)
    for replicas in (3, 5):
        ended = run(sandbox, "scale", f"--replicas={replicas}", option).expect(6, written=set())
        assert "has no persistent volumes" in ended.last_line
    assert run(sandbox, "scale", "--phase=before", "--replicas=4").code == 0
