"""Installs pinned conda-forge packages into the user's cache folder, without root.

The demo uses this to get a real CouchDB when COUCHDB_HOME is not set. Since an installation can be
interrupted, we install into a temporary folder beside the final one and then rename it, so that an
incomplete installation is never used. A file lock keeps two processes from installing the same
packages at once.

The third-party libraries for this are imported only when something has to be installed.
"""

import asyncio
import hashlib
import os
import platform
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from couchdiscover_sandbox.errors import SandboxError

CHANNEL = "conda-forge"
"""The name or URL of the channel."""

ANSWER_SECONDS = 8.0
"""How long to wait for the first bytes. After that, there is probably no network."""

STALL_SECONDS = 60.0
"""How long to wait for more bytes."""

DOWNLOAD_SECONDS = 480.0
"""How long the download of a set may take, and the wait for another process that installs it."""

TRIES = 3
"""The maximum number of attempts to download a package.

We retry only if some bytes of any package have arrived, because otherwise there is probably no
network.
"""


class UnavailableError(SandboxError):
    """The packages cannot be installed. The text is the reason, as a clause on one line."""


class NoBuildError(UnavailableError):
    """The packages were not built for this platform."""


@dataclass(frozen=True, slots=True)
class Package:
    """One package file in the channel."""

    path: str
    """Its path below the channel's URL."""
    size: int
    """Its size in bytes."""
    sha256: str
    """Its checksum as hex digits."""

    @property
    def file_name(self) -> str:
        """The last part of the path."""
        return self.path.rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class PackageSet:
    """A program with all of its dependencies, for Linux with glibc on x86-64."""

    name: str
    version: str
    packages: Sequence[Package]

    def __str__(self) -> str:
        return f"{self.name} {self.version}"

    @property
    def size(self) -> int:
        """The size of the download in bytes."""
        return sum(package.size for package in self.packages)

    @property
    def folder(self) -> Path:
        """The installation folder, whose name contains a hash of the packages' checksums."""
        digests = " ".join(package.sha256 for package in self.packages)
        digest = hashlib.sha256(digests.encode()).hexdigest()[:8]
        return cache_folder() / f"{self.name.lower()}-{self.version}-{digest}"

    @property
    def is_installed(self) -> bool:
        """Whether the folder contains conda's record of every package.

        It is not enough that the folder exists, because cache cleaners delete old files but leave
        their folders.
        """
        return len([*self.folder.glob("conda-meta/*.json")]) == len(self.packages)


def cache_folder() -> Path:
    """Returns couchdiscover's folder below XDG_CACHE_HOME or ~/.cache. You may delete it."""
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")  # noqa: PTH111
    return Path(cache, "couchdiscover").absolute()


def has_builds() -> bool:
    """Whether the packages run on this machine."""
    return (sys.platform, platform.machine(), platform.libc_ver()[0]) == (
        "linux",
        "x86_64",
        "glibc",
    )


def install(wanted: PackageSet, echo: Callable[[str], None]) -> Path:
    """Returns the folder in which the packages are installed. Downloads them if it is missing.

    ``echo`` prints a line before each wait. Raises UnavailableError.
    """
    if not has_builds():
        raise NoBuildError("the packages need Linux with glibc on x86-64")
    folder = wanted.folder
    try:
        if not wanted.is_installed:
            with _locked(wanted, echo):
                if not wanted.is_installed:  # another process may have been faster
                    _install(wanted, echo)
    except ImportError as error:
        raise UnavailableError(
            f"{error.name} is missing, which `pip install ./sandbox` installs"
        ) from None
    except OSError as error:
        raise UnavailableError(f"failed to write to {folder.parent}: {error.strerror}") from None
    return folder


@contextmanager
def _locked(wanted: PackageSet, echo: Callable[[str], None]) -> Iterator[None]:
    """Holds the lock of a set. The system releases it if the process is killed."""
    from filelock import FileLock, Timeout

    wanted.folder.parent.mkdir(parents=True, exist_ok=True)
    lock = FileLock(f"{wanted.folder}.lock")
    try:
        lock.acquire(blocking=False)
    except Timeout:
        echo(f"Waiting for another process to install {wanted}")
        try:
            lock.acquire(timeout=DOWNLOAD_SECONDS)
        except Timeout:
            raise UnavailableError(f"another process still holds {lock.lock_file}") from None
    try:
        yield
    finally:
        lock.release()


def _install(wanted: PackageSet, echo: Callable[[str], None]) -> None:
    """Downloads and installs a set. The caller has the lock."""
    work = Path(f"{wanted.folder}.partial")
    shutil.rmtree(work, ignore_errors=True)  # of a process that was killed
    work.mkdir()
    try:
        download = _Download(wanted, work)
        asyncio.run(download.run(echo))
        asyncio.run(_link(download.files, work, wanted.folder))
        os.sync()  # or a power failure could leave the final folder with empty files
        shutil.rmtree(wanted.folder, ignore_errors=True)
        (work / "prefix").rename(wanted.folder)
    finally:
        shutil.rmtree(work, ignore_errors=True)


async def _link(files: Sequence[Path], work: Path, folder: Path) -> None:
    """Installs package files in ``work/prefix``, for use in ``folder``."""
    import rattler

    try:
        await rattler.install(
            [await rattler.RepoDataRecord.from_package_archive(file) for file in files],
            work / "prefix",
            cache_dir=work / "extracted",
            alternative_target_prefix=folder,
            execute_link_scripts=False,
            show_progress=False,
        )
    except Exception as error:  # noqa: BLE001 - rattler's errors have no common base class
        raise UnavailableError(f"failed to unpack the packages: {_cause(error)}") from None


@dataclass(slots=True)
class _Download:
    """Downloads the packages of a set into a folder, all at once."""

    wanted: PackageSet
    folder: Path
    started: float = field(default_factory=time.monotonic)

    @property
    def files(self) -> list[Path]:
        """The files, in the order of the packages."""
        return [self.folder / package.file_name for package in self.wanted.packages]

    @property
    def received(self) -> int:
        """The number of bytes that have arrived."""
        return sum(file.stat().st_size for file in self.files)

    async def run(self, echo: Callable[[str], None]) -> None:
        """Downloads all packages, with a progress bar on a terminal. Raises UnavailableError."""
        for file in self.files:
            file.touch()
        fetching = asyncio.gather(*map(self._fetch, self.wanted.packages))
        try:
            await self._wait_for_answer(fetching)
            megabytes = self.wanted.size / 1e6
            echo(f"Downloading {self.wanted} ({megabytes:.0f} MB) once, to {cache_folder()}")
            await self._wait_for_end(fetching)
        finally:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)

    async def _wait_for_answer(self, fetching: "asyncio.Future[list[None]]") -> None:
        while not self.received:
            if await _has_ended(fetching):
                return
            if time.monotonic() - self.started > ANSWER_SECONDS:
                raise UnavailableError(f"{CHANNEL} did not answer within {ANSWER_SECONDS:.0f} s")

    async def _wait_for_end(self, fetching: "asyncio.Future[list[None]]") -> None:
        from rich import progress
        from rich.console import Console

        console = Console(stderr=True)
        columns = progress.BarColumn(), progress.DownloadColumn(), progress.TimeRemainingColumn()
        with progress.Progress(*columns, console=console, disable=not console.is_terminal) as bar:
            task = bar.add_task("", total=self.wanted.size)
            received, received_at = 0, time.monotonic()
            while not await _has_ended(fetching):
                if self.received != received:
                    received, received_at = self.received, time.monotonic()
                    bar.update(task, completed=received)
                if time.monotonic() - received_at > STALL_SECONDS:
                    raise UnavailableError(f"{CHANNEL} sent nothing for {STALL_SECONDS:.0f} s")
                if time.monotonic() - self.started > DOWNLOAD_SECONDS:
                    raise UnavailableError(f"the download took more than {DOWNLOAD_SECONDS:.0f} s")
            bar.update(task, completed=self.wanted.size)

    async def _fetch(self, package: Package) -> None:
        """Downloads and verifies one package."""
        from rattler import Channel, Client
        from rattler.package_streaming import download_to_path

        url = f"{Channel(CHANNEL).base_url.rstrip('/')}/{package.path}"
        file = self.folder / package.file_name
        for attempt in range(1, TRIES + 1):
            try:
                await download_to_path(Client(), url, file)
                break
            except Exception as error:  # noqa: BLE001 - as above
                await asyncio.sleep(0.5 * attempt)
                if attempt == TRIES or not self.received:
                    raise UnavailableError(
                        f"failed to download from {CHANNEL}: {_cause(error)}"
                    ) from None
        if hashlib.sha256(file.read_bytes()).hexdigest() != package.sha256:
            raise UnavailableError(f"{package.file_name} has another checksum than expected")


async def _has_ended(fetching: "asyncio.Future[list[None]]") -> bool:
    """Waits for a moment, and returns whether the download is complete. Raises its error."""
    await asyncio.wait([fetching], timeout=0.1)
    if fetching.done():
        fetching.result()
    return fetching.done()


def _cause(error: Exception) -> str:
    """Returns the innermost cause of an error of rattler, which prints one cause on each line."""
    lines = str(error).strip().splitlines() or [type(error).__name__]
    return lines[-1].strip()
