"""What the ``volume`` commands have in common: they ask first, and survive being killed."""

import os
import re
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from unittest.mock import patch

import pytest

from couchdiscover_sandbox.http import Response
from tests.support.running.runs import on_terminal, run
from tests.support.running.scheduler import Killed
from tests.support.setups.nodes import has_equal_copies
from tests.support.setups.storage import PV, PVC, Storage
from tests.support.setups.volumes import (
    ONLY_THE_TURN,
    PODS,
    SNAPSHOTS,
    ids_in,
    scaled_down,
    undo,
    volume,
    with_backup,
    with_storage,
)


@dataclass(frozen=True)
class Case:
    """A cluster, and the command to run on it."""

    storage: Storage
    words: tuple[str, ...]


def replacing(make):
    return Case(with_storage(make), ("replace", PODS[1]))


def undoing_replace(make):
    storage = with_storage(make)
    old = storage.volume_of(PODS[1])
    volume(storage, "replace", PODS[1]).expect(0)
    return Case(storage, ("attach", old))


def restoring(make):
    return Case(with_backup(make), ("restore", *SNAPSHOTS))


def undoing_restore(make):
    storage = with_backup(make)
    old = [*map(storage.volume_of, PODS)]
    volume(storage, "restore", *SNAPSHOTS).expect(0)
    storage.settle(replicas=3)
    return Case(storage, ("attach", *old))


def renaming(make):
    storage = with_storage(make)
    storage.settle(replicas=0)
    return Case(storage, ("attach", *storage.names(PVC), "-s", "new"))


def pruning(make):
    return Case(scaled_down(make), ("prune",))


def destroying(make):
    return Case(scaled_down(make), ("prune", "--delete"))


SETUPS = [replacing, undoing_replace, restoring, undoing_restore, renaming, pruning, destroying]
each_case = pytest.mark.parametrize("setup", SETUPS)


def outcome(case):
    """Returns which volumes exist and who has them, and what clients read once the pods run."""
    storage, documents = case.storage, None
    pvcs = {
        pvc["metadata"]["name"]: pvc["spec"]["volumeName"] for pvc in storage.sandbox.api.find(PVC)
    }
    volumes = storage.names(PV), storage.destroyed, storage.sandbox.replicas
    if "new" not in case.words:
        storage.settle(replicas=3)
        storage.sandbox.network.skip(60)
        documents = ids_in(storage), has_equal_copies(storage.sandbox, "orders")
    return pvcs, volumes, documents


def is_killed(case, number, counts):
    """Runs the command, and kills it after a request has taken effect, unless it ends before."""
    seen = 0

    def kill(_pod, request, proceed):
        nonlocal seen
        if seen <= number:
            answer, seen = proceed(), seen + counts(request)
        if seen > number:
            raise Killed
        return answer

    case.storage.sandbox.intercept = kill
    try:
        volume(case.storage, *case.words).expect(0)
    except Killed:
        return True
    finally:
        case.storage.sandbox.intercept = None
    return False


def is_over(case, old_volumes):
    """Whether a repetition would replace again, because the pod serves from a new volume."""
    storage, pod = case.storage, case.words[-1]
    is_ready = case.words[0] == "replace" and storage.is_serving(pod)
    return is_ready and storage.volume_of(pod) not in old_volumes


def is_change(request):
    is_rehearsal = "dryRun" in request.query or b'"All"' in request.body
    return request.path.startswith("/api") and request.is_write and not is_rehearsal


def new_states(storage):
    """Returns a test of whether a request has left a state that no earlier one has left.

    Any request to Kubernetes can, because it lets the controllers act.
    """
    states = set()

    def is_new(request):
        if not request.path.startswith("/api"):
            return request.is_write
        objects = [*map(storage.sandbox.api.find, ("StatefulSet", "Pod", PVC, PV))]
        state = re.sub(r"'resourceVersion': '\d+'", "", str([objects, storage.writes]))
        known = len(states)
        states.add(state)
        return len(states) > known

    return is_new


@pytest.mark.slow
@each_case
@pytest.mark.parametrize(
    "waits",
    [
        pytest.param(True, id="writes, repeated later", marks=pytest.mark.in_ci),
        pytest.param(False, id="requests, repeated at once"),
    ],
)
def test_a_killed_command_ends_the_same_way_when_it_is_repeated(make_sandbox, setup, waits):
    outcomes = []
    for number in count():
        case = setup(make_sandbox)
        old = case.storage.names(PV)
        was_killed = is_killed(case, number, is_change if waits else new_states(case.storage))
        if waits:
            case.storage.settle()
        if is_over(case, old):  # the pod's own initContainer does the rest
            run(case.storage.sandbox, "run").expect(0)
        else:
            volume(case.storage, *case.words).expect(0)
        outcomes.append(outcome(case))
        case.storage.sandbox.close()
        if not was_killed:
            break
    assert len(outcomes) > 2
    assert outcomes == [outcomes[-1]] * len(outcomes)


@pytest.mark.slow
@pytest.mark.in_ci
@each_case
def test_a_dry_run_missing_permissions_and_lost_responses_change_nothing(make_sandbox, setup):
    """``model`` shows the steps, the writes and the outcome of the command without any trouble."""
    model, case, numbers = setup(make_sandbox), setup(make_sandbox), count()
    model.storage.writes.clear()
    done = volume(model.storage, *model.words).expect(0).json["steps"]
    api, before = case.storage.sandbox.api, ([*case.storage.writes], case.storage.sandbox.replicas)

    api.requests.clear()
    planned = volume(case.storage, *case.words, "--dry-run").expect(3, "default of context sandbox")
    assert {request.method for request in api.requests} == {"GET"}
    kinds = [step["step"] for step in planned.json["steps"]]
    assert kinds == [step["step"] for step in done][: len(kinds)]

    verbs = {"PATCH": "patch", "POST": "create", "DELETE": "delete"}
    needed = {tuple(write.partition("/")[0].split()) for write in model.storage.writes}
    if "--delete" in case.words:  # which then leaves the volumes to their reclaim policy
        needed.remove(("PATCH", "persistentvolumes"))
    for method, resource in sorted(needed):
        api.forbid(verbs[method], resource)
        volume(case.storage, *case.words).expect(5, f"cannot {verbs[method]} {resource}")
        api.allow("*", "*")
    assert len(needed) > 1
    assert (case.storage.writes, case.storage.sandbox.replicas) == before

    def lose_response(_pod, request, proceed):
        answer = proceed()
        is_lost = is_change(request) or (request.path.startswith("/api") and next(numbers) % 9 == 8)
        return Response(503, {}) if is_lost else answer

    case.storage.sandbox.intercept = lose_response
    volume(case.storage, *case.words).expect(0)
    assert outcome(case) == outcome(model)


@contextmanager
def typing(text):
    reading, writing = os.pipe()
    os.write(writing, text.encode())
    os.close(writing)
    with os.fdopen(reading) as keyboard, patch("sys.stdin", keyboard):
        yield


@pytest.mark.parametrize(
    ("answer", "code"), [("y\n", 0), ("YES\n", 0), ("\n", 3), ("no\n", 3), ("", 2)]
)
def test_it_shows_the_place_and_the_plan_and_asks(make_sandbox, answer, code):
    storage = with_storage(make_sandbox)
    with typing(answer):
        result = run(storage.sandbox, "volume", "replace", PODS[1], "--log-level", "ERROR")
    assert result.code == code
    assert bool(storage.writes) == (code == 0)
    shown = result.err.partition("Carry out this plan? [y/N]")[0]
    assert "StatefulSet couchdb in namespace default of context sandbox" in shown
    assert "  Delete PVC data-couchdb-1.\n" in shown


def test_on_a_terminal_the_risk_shows_before_the_question(make_sandbox):
    sandbox = with_storage(make_sandbox, 2).sandbox
    words = "volume", "replace", PODS[1], "--accept-data-loss", "-o", "text", "--log-level", "INFO"
    with typing("n\n"), patch("couchdiscover.cli.command.is_on_terminal", return_value=True):
        result = run(sandbox, *words)
    assert "Warning: Cannot tell whether" in result.err.partition("Carry out this plan?")[0]


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_narrow_terminal_does_not_break_the_undo_command(make_sandbox):
    lines = on_terminal(scaled_down(make_sandbox).sandbox, "volume", "prune", "--yes", columns=40)
    assert "`couchdiscover volume attach pv-3 -n default -s couchdb`" in lines[-1]


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("setup", [undoing_replace, restoring, undoing_restore])
def test_a_repetition_undoes_to_the_first_volumes_although_pods_have_started(make_sandbox, setup):
    case = setup(make_sandbox)
    storage = case.storage
    before = [*map(storage.volume_of, PODS)]

    def is_last_step(request):
        return is_change(request) and (request.method == "POST" or "/pods/" in request.path)

    assert is_killed(case, 0, is_last_step)
    storage.settle(replicas=3)  # as Argo CD would
    undo(storage, volume(storage, *case.words).expect(0)).expect(0)
    assert [*map(storage.volume_of, PODS)] == before


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("words", [("replace", PODS[1]), ("restore", *SNAPSHOTS)])
def test_a_volume_that_a_killed_attach_has_reserved_does_not_pass_as_new(make_sandbox, words):
    storage = with_backup(make_sandbox)
    old = storage.volume_of(PODS[1])
    volume(storage, "replace", PODS[1]).expect(0)
    case = Case(storage, ("attach", old))
    assert is_killed(case, 0, lambda request: is_change(request) and old in request.path)
    volume(storage, *words).expect(6, f"Volume {old} is reserved")


def test_a_pod_that_returns_during_the_question_keeps_its_pvc(make_sandbox):
    storage = scaled_down(make_sandbox)
    with patch("couchdiscover.commands.volume.command._confirm") as confirm:
        confirm.side_effect = lambda *_, **__: storage.settle(replicas=4)
        volume(storage, "prune", "--delete")
    assert storage.writes == ONLY_THE_TURN
    assert len(storage.names(PVC)) == 4


def test_run_imports_neither_these_commands_nor_the_copying_of_files():
    imports = "sys, couchdiscover.cli.main, couchdiscover.commands.run.command"
    code = f"import {imports}; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert "couchdiscover.kube.client" in modules
    unwanted = "commands.volume", "kube.storage", "kube.shell", "couch.file_format", "websocket"
    assert not [name for name in modules if any(part in name for part in unwanted)]
