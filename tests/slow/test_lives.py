"""Random events, failures as well as manual changes, and then a run."""

import random
from collections.abc import Callable, Mapping

import pytest

from tests.support.guard import DRAWS, Guard, random_for, run_and_kill
from tests.support.nodes import DEAD, Make, send_request, separate
from tests.support.runs import form_cluster, run
from tests.support.sandbox import Sandbox

Event = Callable[[Sandbox, str, str, random.Random], object]

DATABASES = ("orders", "people")


def remove_member(sandbox: Sandbox, pod: str, other: str, _: random.Random) -> None:
    """Deletes a member's document, which can be that of the node itself."""
    path = f"/_node/_local/_nodes/{sandbox.nodes[other].name}"
    if (answer := send_request(sandbox, pod, path)).ok:
        send_request(sandbox, pod, f"{path}?rev={answer.json()['_rev']}", "DELETE")


def recreate_database(sandbox: Sandbox, pod: str, _: str, chance: random.Random) -> None:
    """Deletes a database and creates it again with a random number of copies."""
    name = chance.choice(DATABASES)
    send_request(sandbox, pod, f"/{name}", "DELETE")
    sandbox.network.skip(60)  # the names of its files contain the time in seconds
    send_request(sandbox, pod, f"/{name}?q=1&n={chance.randint(1, 3)}", "PUT")


EVENTS: Mapping[str, Event] = {
    "delete member": remove_member,
    "recreate database": recreate_database,
    "write document": lambda sandbox, pod, _, chance: send_request(
        sandbox, pod, f"/{chance.choice(DATABASES)}/{chance.random()}", "PUT", {}
    ),
    "add member": lambda sandbox, pod, other, _: send_request(
        sandbox, pod, f"/_node/_local/_nodes/{sandbox.nodes[other].name}", "PUT", {}
    ),
    "add dead member": lambda sandbox, pod, *_: send_request(
        sandbox, pod, f"/_node/_local/_nodes/{DEAD}", "PUT", {}
    ),
    "create _users": lambda sandbox, pod, *_: send_request(sandbox, pod, "/_users", "PUT"),
    "finish": lambda sandbox, pod, *_: send_request(
        sandbox, pod, "/_cluster_setup", "POST", {"action": "finish_cluster"}
    ),
    "restart": lambda sandbox, pod, *_: sandbox.restart(pod),
    "lose volume": lambda sandbox, pod, *_: sandbox.lose_volume(pod),
    "stop": lambda sandbox, pod, *_: sandbox.stop(pod),
    "scale up": lambda sandbox, *_: sandbox.scale(4),
    "separate": lambda sandbox, pod, *_: separate(sandbox, pod),
    "run": lambda sandbox, pod, *_: run(sandbox, "--timeout=3s", pod=pod),
    "kill run": lambda sandbox, pod, _, chance: run_and_kill(
        sandbox, chance.randint(1, 6), "--timeout=3s"
    ),
}


def readable(sandbox: Sandbox) -> set[tuple[str, str, str]]:
    """Returns all readable documents as pod, database and id."""
    documents = set()
    for pod in sandbox.pods:
        for name in DATABASES:
            rows = send_request(sandbox, pod, f"/{name}/_all_docs").json().get("rows", ())
            documents |= {(pod, name, row["id"]) for row in rows}
    return documents


@pytest.mark.parametrize("draw", range(10 * DRAWS))
def test_run_after_random_events(make_sandbox: Make, draw: int) -> None:
    """The run hides no documents, and ends with the result that ``check`` finds then."""
    chance = random_for("life", draw)
    version = chance.choice(["3.5.2", "3.4.3", "3.3.3"])
    sandbox = make_sandbox(chance.choice([2, 3]), version=version)
    if chance.random() < 0.7:
        form_cluster(sandbox)
    for _ in range(chance.randint(2, 8)):
        event, (pod, other) = chance.choice([*EVENTS]), chance.choices(sandbox.pods, k=2)
        print(f"{event}: {pod}, {other}")  # noqa: T201 - pytest shows this if the test fails
        if sandbox.nodes[pod].running or event in ("restart", "lose volume"):
            EVENTS[event](sandbox, pod, other, chance)
    for pod in sandbox.pods:
        sandbox.start(pod)
        for other in sandbox.pods:
            if other != pod:
                sandbox.network.heal(sandbox.nodes[pod].name, sandbox.nodes[other].name)
    sandbox.network.skip(60)
    before, guard = readable(sandbox), Guard(sandbox)
    ended = run(sandbox, "--timeout=60s")
    checked = run(sandbox, "check")
    ended.expect(checked.code, reason=checked.reason)
    assert guard.harmful == []
    after = readable(sandbox)
    assert before <= after
    if ended.code == 0:
        assert len(after) == len(sandbox.pods) * len({document[1:] for document in after})
        assert run(sandbox).written == set()
