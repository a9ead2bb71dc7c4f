"""The CouchDB releases that tests use: simulated ones, and real ones."""

import functools
from dataclasses import dataclass
from pathlib import Path

import pytest

from couchdiscover.couch.releases import NEWEST, Behaviour
from couchdiscover_sandbox.conda import NoBuildError, UnavailableError
from couchdiscover_sandbox.release import (
    COUCHDB,
    chosen_homes,
    download_couchdb,
    version_of,
)

SIMULATED = (NEWEST, "3.4.3", "3.3.3")
"""One version of each supported minor release, newest first."""

REQUIRE_REAL = "--require-real-nodes"
"""The option of pytest with which a failed download fails tests instead of skipping them."""


@dataclass(frozen=True)
class RealRelease:
    """A release in COUCHDB_HOME, or that of conda-forge if ``chosen_home`` is None."""

    version: str
    chosen_home: Path | None = None

    def find_home(self, config: pytest.Config) -> Path:
        """Returns the release's folder, after downloading the release if necessary.

        If the download fails, the test is skipped, or fails with ``REQUIRE_REAL``. On a platform
        without packages, it is always skipped.
        """
        home = self.chosen_home or _download()
        if isinstance(home, Path):
            return home
        reason = f"no real nodes: {home}"
        if config.getoption(REQUIRE_REAL) and not isinstance(home, NoBuildError):
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)


def real_releases() -> list[RealRelease]:
    """Returns the releases in COUCHDB_HOME, or else that of conda-forge. Downloads nothing."""
    chosen = [RealRelease(version_of(home), home) for home in chosen_homes()]
    return chosen or [RealRelease(COUCHDB.version)]


def real_3_3(config: pytest.Config) -> Path:
    """Returns the folder of CouchDB 3.3: from COUCHDB_HOME, or else that of conda-forge."""
    old = [
        release for release in real_releases() if Behaviour.READS_ONLY_MD5.holds_in(release.version)
    ]
    return (old[0] if old else RealRelease(COUCHDB.version)).find_home(config)


def real_3_5() -> Path:
    """Returns the folder of CouchDB 3.5 from COUCHDB_HOME, or skips the test."""
    new = [home for home in chosen_homes() if Behaviour.WRITES_XXHASH.holds_in(version_of(home))]
    if not new:
        pytest.skip("needs CouchDB 3.5. Set COUCHDB_HOME to its folder")
    return new[0]


@functools.cache
def _download() -> Path | UnavailableError:
    """Downloads CouchDB. A failure is cached too, so that offline tests do not each wait for it."""
    try:
        return download_couchdb(print)
    except UnavailableError as error:
        return error
