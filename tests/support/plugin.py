"""The project's pytest plugin, which pyproject.toml loads: shared fixtures and test selection.

Plain ``pytest`` skips the ``slow`` and ``e2e`` tests. tests/README.md says which command runs them.
"""

import functools
import gc
import os
import random
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from couchdiscover_sandbox.http import Loop
from couchdiscover_sandbox.real import RealNode
from tests.support.ids import id_of
from tests.support.network import INSIDE, run_there
from tests.support.pages.blocks import blocks_left_out, fetched
from tests.support.pages.shell import CHOICE, SHELLS
from tests.support.running.in_process import forgetting_databases
from tests.support.running.processes import PASSWORD, REAL_PASSWORD
from tests.support.running.runs import close
from tests.support.setups.nodes import Make
from tests.support.setups.releases import (
    REQUIRE_REAL,
    SIMULATED,
    RealRelease,
    real_releases,
)
from tests.support.setups.sandbox import Sandbox
from tests.support.stubs.api import Api

TESTS = Path(__file__).parents[1]

SLOW_FOLDERS = (TESTS / "benchmarks", TESTS / "slow")
"""Folders that contain only slow tests: `pytest -m slow` runs them, `pytest` does not."""

BY_DEFAULT = "not slow and not e2e"
"""The selection of tests without `-m` (pyproject.toml)."""

TIME_LIMITS = {"moves": 3000, "e2e": 1800, "real": 900, "slow": 900}
"""For each marker, the seconds after which a test fails with a stack trace.

If a test has several of these markers, the first entry applies. pyproject.toml sets the limit of
the other tests.
"""

gc.set_threshold(50_000)  # simulations create many objects that live for one request

RealNode.schedulers = 1  # a request then costs a third less processor time

QUICK_LOGINS = {"iterations": "10"}
"""Settings of ``[chttpd_auth]``. CouchDB's default costs half a second at each start of a node."""

DATA_FOLDERS = ("adopt", "check", "copies", "diagnose", "move", "repair", "scale")
"""The tests in these folders get ``QUICK_LOGINS``, as do all moves."""

# Hypothesis gets no time limit, since a busy machine is no failure.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds the option that CI uses."""
    parser.addoption(
        REQUIRE_REAL, action="store_true", help="fail, not skip, if CouchDB cannot be downloaded"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Runs all tests of a file that is named on the command line, including slow tests."""
    names_file = any(".py" in argument for argument in config.args)  # not the values of options
    if names_file and config.getoption("markexpr") == BY_DEFAULT:
        config.option.markexpr = ""


def pytest_unconfigure() -> None:
    """Ends the processes that tests have started."""
    close()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skips the import of deselected folders, which every worker process would repeat."""
    is_default = config.getoption("markexpr") == BY_DEFAULT
    return True if is_default and collection_path in (*SLOW_FOLDERS, TESTS / "e2e") else None


def pytest_make_parametrize_id(val: object, argname: str) -> str:
    """Names each case that has no id by its values."""
    return id_of(val, argname)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Marks the tests in ``SLOW_FOLDERS`` as slow."""
    for item in items:
        if item.path.parent in SLOW_FOLDERS:
            item.add_marker(pytest.mark.slow)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Gives slow kinds of tests more time, unless they have a limit of their own."""
    for item in session.items:
        limits = [limit for mark, limit in TIME_LIMITS.items() if item.get_closest_marker(mark)]
        if limits and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(limits[0]))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Fails a test that has not run the blocks that it declares. See ``blocks.py``."""
    fetched.clear()
    result = yield
    if left_out := [*blocks_left_out(item)]:
        pytest.fail(f"The test has not run these blocks: {left_out}")
    return result


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Runs tests marked ``own_network`` in a network namespace."""
    marker = pyfuncitem.get_closest_marker("own_network")
    if marker is None or INSIDE in os.environ:
        return None
    run_there(pyfuncitem, *marker.args)
    return True


@pytest.fixture(autouse=True)
def forget_databases() -> Iterator[None]:
    """Lets no test see the databases of earlier tests."""
    with forgetting_databases():
        yield


@pytest.fixture(params=SHELLS)
def each_shell(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs a test that pastes commands once with bash, and once with zsh."""
    monkeypatch.setenv(CHOICE, request.param)


@pytest.fixture(scope="module")
def loop() -> Iterator[Loop]:
    """A loop for HTTP servers, which runs in a thread."""
    loop = Loop()
    yield loop
    loop.close()


@pytest.fixture
def api(loop: Loop) -> Iterator[Api]:
    """An HTTP server whose responses the test specifies."""
    server = Api(loop)
    yield server
    loop.stop(server.server)


@pytest.fixture
def make_sandbox(request: pytest.FixtureRequest) -> Iterator[Make]:
    """A factory for sandboxes, which are closed after the test. Delays are a tenth of CouchDB's.

    To make failures repeatable, time is simulated until the test starts a process, and the test's
    ID seeds both the placement of shards and the program's random pauses. Set COUCHDISCOVER_SEED to
    try other placements and pauses.
    """
    seed = f"{request.node.nodeid} {os.getenv('COUCHDISCOVER_SEED')}"
    random.seed(seed)
    sandboxes: list[Sandbox] = []

    def make(nodes: int = 3, **options: Any) -> Sandbox:
        options = {"pace": 0.1, "password": PASSWORD, **options}
        sandbox = Sandbox(nodes, **options)
        sandbox.network.random.seed(seed)
        has_own_clock = "beside" not in options
        if has_own_clock and not sandbox.needs_sockets:
            sandbox.network.simulate_from_start()
        sandboxes.append(sandbox.__enter__())
        return sandbox

    yield make
    for sandbox in reversed(sandboxes):
        sandbox.__exit__(None, None, None)


Release = str | RealRelease
"""A simulated version, or a real release."""

NEWEST, *OLDER = SIMULATED


def _cases(usual: Sequence[Release], slow: Sequence[Release] = ()) -> list[object]:
    """Returns releases as parameters of a fixture, and marks those in ``slow`` as slow tests."""
    cases: list[object] = []
    for release in (*usual, *slow):
        marks = [pytest.mark.slow] if release in slow else []
        if isinstance(release, str):
            cases.append(pytest.param(release, id=f"simulated-{release}", marks=marks))
        else:
            name = f"real-{release.version}"
            cases.append(pytest.param(release, id=name, marks=[*marks, pytest.mark.real]))
    return cases


@pytest.fixture(params=_cases([NEWEST], slow=[*OLDER, *real_releases()]))
def any_sandbox(request: pytest.FixtureRequest, make_sandbox: Make) -> Make:
    """Creates sandboxes, once for each simulated version and each real release."""
    return _of_release(request, make_sandbox)


@pytest.fixture(params=_cases(real_releases()))
def real_sandbox(request: pytest.FixtureRequest, make_sandbox: Make) -> Make:
    """Creates sandboxes with real nodes, once for each real release."""
    return _of_release(request, make_sandbox)


@pytest.fixture(params=_cases([NEWEST], slow=real_releases()))
def newest_or_real(request: pytest.FixtureRequest, make_sandbox: Make) -> Make:
    """Creates sandboxes, once for the newest simulated version and for each real release."""
    return _of_release(request, make_sandbox)


@pytest.fixture(params=_cases(real_releases()))
def real_home(request: pytest.FixtureRequest) -> Path:
    """The folder of each real release."""
    return _find_home(request)


def _of_release(request: pytest.FixtureRequest, make_sandbox: Make) -> Make:
    if isinstance(request.param, str):
        return functools.partial(make_sandbox, version=request.param)
    make = functools.partial(make_sandbox, real=_find_home(request), password=REAL_PASSWORD)
    is_about_data = request.path.parent.name in DATA_FOLDERS
    if not (is_about_data or request.node.get_closest_marker("moves")):
        return make

    def make_with_quick_logins(*arguments: Any, ini: Any = None, **options: Any) -> Sandbox:
        ini = ini or {}
        logins = {"chttpd_auth": QUICK_LOGINS | ini.get("chttpd_auth", {})}
        return make(*arguments, ini=ini | logins, **options)

    return make_with_quick_logins


def _find_home(request: pytest.FixtureRequest) -> Path:
    release: RealRelease = request.param
    return release.find_home(request.config)
