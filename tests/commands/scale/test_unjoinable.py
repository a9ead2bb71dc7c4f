"""``scale`` refuses to add pods that could not join the cluster, and says how to fix the cause.

What could go wrong: new pods become Ready alone, and a client creates its databases again there. Or
we refuse a scale-up that would work, or that would itself repair the cluster.
"""

import pytest

from tests.support.histories.limits import said
from tests.support.histories.scaling.generator import SCALING
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import assert_ready

WAYS: tuple[list[str], ...] = [], ["--dry-run"], ["--phase=before"]
HOST, COOKIE = "couchdb-0.couchdb.default.svc.cluster.local", "COUCHDB_ERLANG_COOKIE"


def set_variables(sandbox, values):
    """Changes only what the API says. None removes a variable."""
    (container,) = sandbox.statefulset["spec"]["template"]["spec"]["containers"]
    kept = [entry for entry in container["env"] if entry["name"] not in values]
    new = [{"name": name, "value": value} for name, value in values.items() if value is not None]
    sandbox.edit_container(env=kept + new)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("history", "advice"),
    [
        pytest.param("init=0 named=0 cookie=0:", "Correct the name", id="no name"),
        pytest.param("cookie=0:", f"set {COOKIE}", id="no cookie"),
        pytest.param(": restore other then", "Run `couchdiscover adopt`", id="not adopted"),
    ],
)
@pytest.mark.in_ci
def test_the_refusal_and_its_advice(history, advice):
    with SCALING.after(f"replicas=1 {history}") as actions:
        for way in WAYS:
            assert advice in said(actions.commands.job("scale", "--replicas=3", *way).expect(6))
        assert not actions.upgrade("3", "named=1", "cookie=1")
        assert actions.cluster.replicas == 1
        for action in ("pause", "apply 1 named=1 cookie=1", "adopt", "settle 3"):
            actions.play(action)


TEMPLATES = {
    "a cookie in ERL_FLAGS": (0, {COOKIE: None, "ERL_FLAGS": "-setcookie c"}),
    "a seed in a variable": (0, {"SEED_NODENAME": HOST, "SEED": f"c@{HOST}"}),
    "an index in the name": (0, {"NODENAME": HOST.replace("0", "$(INDEX)")}),
    "one NODENAME": (6, {"NODENAME": HOST}),
    "one -name": (6, {"NODENAME": None, "ERL_FLAGS": f"-name couchdb@{HOST}"}),
}


@pytest.mark.parametrize("case", TEMPLATES)
def test_a_scale_up_is_refused_if_the_pod_template_prevents_joining(make_sandbox, case):
    sandbox, (code, variables) = form_cluster(make_sandbox(1)), TEMPLATES[case]
    set_variables(sandbox, variables)
    run(sandbox, "scale", "--replicas=1", "--phase=before").expect(0)
    run(sandbox, "scale", "--replicas=3", "--phase=before").expect(code)
    run(sandbox, "scale", "--replicas=3", "--dry-run").expect(code or 3)


def test_the_way_for_a_cookie_in_the_image(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    set_variables(sandbox, {COOKIE: None})
    for way in WAYS:
        run(sandbox, "scale", "--replicas=3", *way).expect(6, "Unless your image has a cookie")
    assert sandbox.replicas == 1
    sandbox.scale(3)  # as docs/how-to/migrate.md advises
    run(sandbox, "scale", "--replicas=3", "--no-rebalance").expect(0)
    assert_ready(sandbox)


@pytest.mark.parametrize("replicas", [0, 1])
def test_the_return_of_members_is_not_refused(make_sandbox, replicas):
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale_with_claims(replicas)
    set_variables(sandbox, {COOKIE: None})
    run(sandbox, "scale", "--replicas=3", "--phase=before").expect(0)


def test_a_service_with_an_address_gets_its_warning_before_the_pods(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    service = sandbox.api.get("Service", "default", sandbox.deployment.service)
    service["spec"]["clusterIP"] = "10.0.0.9"
    sandbox.api.put(service)
    for replicas in (1, 3):
        ended = run(sandbox, "scale", f"--replicas={replicas}", "--phase=before").expect(0)
        assert ("is not headless" in said(ended)) is (replicas > 1)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["corrected their Erlang cookie", "--remove-unread"])
def test_the_way_back_from_a_pod_that_cannot_connect(way):
    with SCALING.after(": kubectl 4 cookie=2; upgrade 3 cookie=1") as actions:
        assert way in said(actions.last)
        assert "Run the command again" not in said(actions.last)
        if way == "--remove-unread":
            hook = "scale", "--phase=before", "--replicas=3", "--remove-unread=couchdb-3"
            actions.commands.job(*hook).expect(0)
            actions.play("kubectl 3 cookie=1")
        else:
            assert actions.upgrade("4", "cookie=1")
        assert actions.upgrade("3")
        actions.play("settle 3")
