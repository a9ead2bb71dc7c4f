"""Guards against a download of conda packages that leaves a damaged cache.

The packages come from a channel on the loopback interface. Connections break, processes are killed,
and two installations run at once.
"""

import hashlib
import io
import json
import platform
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from couchdiscover_sandbox import conda
from couchdiscover_sandbox.conda import NoBuildError, Package, PackageSet, UnavailableError, install
from couchdiscover_sandbox.http import Response, Wire
from tests.support.cases import cases
from tests.support.stubs.api import Api
from tests.support.waiting import wait_until

pytestmark = pytest.mark.skipif(not conda.has_builds(), reason="no packages for this platform")


def archive():
    """Returns a package with one file, which contains the folder of the installation."""
    placeholder = "/opt/anaconda1anaconda2anaconda3"
    index = {"name": "tool", "version": "1", "build": "0", "build_number": 0, "subdir": "linux-64"}
    path = {"_path": "bin/tool", "path_type": "hardlink", "file_mode": "text"}
    paths = {"paths_version": 1, "paths": [{**path, "prefix_placeholder": placeholder}]}
    files = {"info/index.json": json.dumps(index), "info/paths.json": json.dumps(paths)}
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:bz2") as tar:
        for name, text in {**files, "bin/tool": placeholder}.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
    return content.getvalue()


ARCHIVE = archive()
PACKAGE = Package("linux-64/tool-1-0.tar.bz2", len(ARCHIVE), hashlib.sha256(ARCHIVE).hexdigest())
TOOL = PackageSet("Tool", "1", [PACKAGE])
WHOLE = Response(200, ARCHIVE)
BEGINNING, END = WHOLE.encode()[:-50], WHOLE.encode()[-50:]


@pytest.fixture
def channel(loop, tmp_path, monkeypatch):
    """A channel that answers what it is told, and an empty cache."""
    server = Api(loop)
    monkeypatch.setattr(conda, "CHANNEL", f"{server.url}/channel")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "my cache"))
    monkeypatch.setenv("NO_PROXY", "127.0.0.0/8")
    yield server
    loop.stop(server.server)


def assert_installed(folder):
    assert (folder / "bin" / "tool").read_text() == str(folder)
    assert [path for path in conda.cache_folder().iterdir() if path.is_dir()] == [folder]


def test_packages_are_downloaded_once(channel):
    channel.answers = [WHOLE]
    lines = list[str]()
    for _ in range(2):
        assert_installed(install(TOOL, lines.append))
    assert [request.path for request in channel.requests] == [f"/channel/{PACKAGE.path}"]
    assert [line.split(" (")[0] for line in lines] == ["Downloading Tool 1"]


def test_a_cache_whose_files_were_cleaned_up(channel):
    channel.answers = [WHOLE, WHOLE]
    for path in install(TOOL, print).rglob("*"):
        if path.is_file():
            path.unlink()
    assert_installed(install(TOOL, print))


def test_a_terminal_shows_a_bar(channel, monkeypatch, capsys):
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    channel.answers = [Wire((BEGINNING, 0.6, END))]
    install(TOOL, print)
    assert f"{PACKAGE.size - len(END)}/{PACKAGE.size} bytes" in capsys.readouterr().err


def test_two_installations_at_once(channel):
    channel.answers = [Wire((BEGINNING, 0.5, END))]
    with ThreadPoolExecutor() as threads:
        for folder in list(threads.map(install, [TOOL, TOOL], [print, print])):
            assert_installed(folder)
    assert len(channel.requests) == 1


def test_a_broken_connection_is_tried_again(channel):
    channel.answers = [Wire((BEGINNING, 0.1), reset=True), WHOLE]
    assert_installed(install(TOOL, print))


@cases(
    ("not found", Response(404), "", "404"),
    ("a login page", Response(200, b"Log in to use this network"), "", "checksum"),
    ("no answer", Wire((5.0,)), "ANSWER_SECONDS", "did not answer"),
    ("a stall", Wire((BEGINNING, 5.0)), "STALL_SECONDS", "sent nothing"),
    ("too slow", Wire((BEGINNING, 5.0)), "DOWNLOAD_SECONDS", "took more than"),
)
def test_a_failed_download_leaves_nothing(channel, answer, limit, reason):
    channel.answers = [answer]
    with pytest.MonkeyPatch.context() as shorter:
        if limit:
            shorter.setattr(conda, limit, 0.2)
        with pytest.raises(UnavailableError, match=reason) as raised:
            install(TOOL, print)
    assert "\n" not in str(raised.value)
    assert not [path for path in conda.cache_folder().iterdir() if path.is_dir()]
    channel.answers = [WHOLE]
    assert_installed(install(TOOL, print))


def test_a_process_is_killed_during_the_download(channel):
    channel.answers = [Wire((BEGINNING, 60.0))]
    script = (
        "from couchdiscover_sandbox import conda; from couchdiscover_sandbox.conda import *; "
        f"conda.CHANNEL = {conda.CHANNEL!r}; install({TOOL!r}, print)"
    )
    with subprocess.Popen([sys.executable, "-c", script]) as process:
        wait_until(lambda: bool(channel.requests))
        process.kill()
    assert not TOOL.folder.exists()
    channel.answers = [WHOLE]
    assert_installed(install(TOOL, print))


def test_other_packages_get_another_folder():
    assert replace(TOOL, packages=[replace(PACKAGE, sha256="0" * 64)]).folder != TOOL.folder


@pytest.mark.usefixtures("channel")
def test_what_the_machine_lacks_is_named(monkeypatch):
    conda.cache_folder().parent.write_text("not a folder")
    with pytest.raises(UnavailableError, match="failed to write to"):
        install(TOOL, print)
    conda.cache_folder().parent.unlink()
    monkeypatch.setitem(sys.modules, "rattler", None)
    with pytest.raises(UnavailableError, match=r"pip install \./sandbox"):
        install(TOOL, print)
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    with pytest.raises(NoBuildError):
        install(TOOL, print)
