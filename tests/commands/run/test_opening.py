"""A new node must not serve clients too early, and must not stop again once it does."""

from functools import partial

import pytest

from couchdiscover.commands.run.creation_lock import LOCK_SECONDS
from tests.support.checks.guard import random_for
from tests.support.running.runs import run
from tests.support.running.scheduler import Load, Scheduler
from tests.support.setups.starts import new_nodes

pytestmark = pytest.mark.slow


FAILED_BEFORE = {Load.CALM: [13, 34], Load.BUSY: [12, 14, 16, 23, 30], Load.STALLING: [14, 17]}


def start_images_that_wait_for_up(make_sandbox, load, seed):
    sandbox, created = new_nodes(make_sandbox, 3), list[str]()
    sandbox.network.random.seed(seed)

    def create_users_when_up(pod):
        while sandbox.node(pod).maintenance in ("true", "nolb"):
            scheduler.sleep(0.1)
        created.extend(
            n for n in ("_users", "_replicator") if "ok" in sandbox.ask(pod, "PUT", f"/{n}")
        )

    with Scheduler(sandbox, load) as scheduler:
        for pod in sandbox.pods:
            scheduler.spawn(partial(create_users_when_up, pod))
        for process in [scheduler.start(pod=pod) for pod in sandbox.pods]:
            scheduler.wait(process).expect(0)
    for pod in sandbox.pods:
        sandbox.end_initialization(pod)
    assert created == []
    assert run(sandbox, "check").expect(0).problems == {}


@pytest.mark.parametrize(
    ("load", "seed"), [(load, seed) for load, seeds in FAILED_BEFORE.items() for seed in seeds]
)
@pytest.mark.in_ci
def test_an_image_that_waits_for_up_finds_the_system_databases(make_sandbox, load, seed):
    start_images_that_wait_for_up(make_sandbox, load, seed)


@pytest.mark.random
@pytest.mark.parametrize("draw", range(15))
def test_it_finds_them_in_a_random_order_of_requests(make_sandbox, draw):
    load = [*Load][draw % len(Load)]
    start_images_that_wait_for_up(make_sandbox, load, random_for("opening", draw).randrange(10**6))


@pytest.mark.parametrize("pause", [LOCK_SECONDS / 3, LOCK_SECONDS * 3])
def test_a_late_admission_does_not_close_an_opened_node(make_sandbox, pause):
    sandbox, modes = new_nodes(make_sandbox, 1), list[str]()
    (pod,) = sandbox.pods

    def delay_first_admission(_pod, request, proceed):
        if not request.path.endswith("/maintenance_mode"):
            return proceed()
        if len(scheduler.processes) == 1:
            scheduler.start(pod=pod)
            scheduler.sleep(pause)
        answer = proceed()
        modes.append(str(sandbox.node(pod).maintenance))
        return answer

    with Scheduler(sandbox) as scheduler:
        sandbox.intercept = delay_first_admission
        scheduler.start("run")
    assert {*modes[modes.index("false") :]} == {"false"}
    assert [process.result and process.result.code for process in scheduler.processes] == [0, 0]
