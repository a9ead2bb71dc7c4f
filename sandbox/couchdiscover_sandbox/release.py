"""Finds a CouchDB release for real nodes: in COUCHDB_HOME, or as a download from conda-forge."""

import os
from collections.abc import Callable
from pathlib import Path

from couchdiscover_sandbox.conda import Package, PackageSet, install

# To update: install couchdb with a conda client, and copy subdir, fn, size and sha256 from each
# file in the folder conda-meta.
COUCHDB = PackageSet(
    "CouchDB",
    "3.3.1",
    (
        Package(
            "linux-64/_openmp_mutex-4.5-20_gnu.conda",
            28_948,
            "1dd3fffd892081df9726d7eb7e0dea6198962ba775bd88842135a4ddb4deb3c9",
        ),
        Package(
            "noarch/ca-certificates-2026.10.18-hbd8a1cb_0.conda",
            129_191,
            "d65aa0c8990f34e1e86e6b505c8a149fea6cfbfcccef087a77c0bcb0b4fbe159",
        ),
        Package(
            "linux-64/couchdb-3.3.1-hff322b5_2.conda",
            28_418_385,
            "12829bff57e81f0caf6b0af612c04eed70c15e75f13ffa2f7db02011b2f77227",
        ),
        Package(
            "linux-64/icu-73.2-h59595ed_0.conda",
            12_089_150,
            "e12fd90ef6601da2875ebc432452590bc82a893041473bc1c13ef29001a73ea8",
        ),
        Package(
            "linux-64/libgcc-16.2.0-ha9f2e26_7.conda",
            1_058_444,
            "e031634c3a928f9594eba868bc46ef5230d6571a364a0c63215b06c4563bfcea",
        ),
        Package(
            "linux-64/libgcc-ng-16.2.0-h69a702a_7.conda",
            28_616,
            "03b54d7008de080a17cc2174b0e4acd6d06e1c981b2eb19846f46d8f59966034",
        ),
        Package(
            "linux-64/libgomp-16.2.0-he0feb66_7.conda",
            640_566,
            "92a0bb350c7be6a4eedcb4e111c60aefd176018e6b1c009a6e025dbe9bbcd758",
        ),
        Package(
            "linux-64/libstdcxx-16.2.0-h934c35e_7.conda",
            6_615_436,
            "fa7018298629fc429971fffd6ecba3d27a7b02e4e890d6a93ea01ffebe8cb745",
        ),
        Package(
            "linux-64/libstdcxx-ng-16.2.0-hdf11a46_7.conda",
            28_665,
            "337f481db36cc357884f05f404ccd1b3a7e0fc1ee48ec5c884e4281d213bc863",
        ),
        Package(
            "linux-64/libzlib-1.3.2-h25fd6f3_3.conda",
            63_713,
            "eb8a0db0aa570124f7d2a93d7c7f596e3390df5e047818d873baad32985fc736",
        ),
        Package(
            "linux-64/ncurses-6.6-hdb14827_1.conda",
            911_196,
            "5d46557214ed184381dafe835b7c94a474a1c3b307a08a250b1ea4779b44ffb3",
        ),
        Package(
            "linux-64/openssl-3.6.5-h781a0a9_0.conda",
            3_195_299,
            "9c1533f1cf784f0e250919c0c9762d0b0e6bc727a79290ffb7cea1ceca1d038c",
        ),
        Package(
            "linux-64/spidermonkey-91.13.0-hc5889f1_2.conda",
            4_478_831,
            "bab2905d3094483583e05bf0f4c820f10e0a0d50b6ec605848b3f67c3088c1c7",
        ),
    ),
)


def chosen_homes() -> list[Path]:
    """Returns the folders in COUCHDB_HOME, which are separated by ``:``."""
    homes = os.environ.get("COUCHDB_HOME", "").split(os.pathsep)
    return [Path(home).absolute() for home in homes if home]


def download_couchdb(echo: Callable[[str], None]) -> Path:
    """Returns the folder of conda-forge's release, which is downloaded only once.

    ``echo`` prints a line before each wait. Raises UnavailableError.
    """
    return install(COUCHDB, echo) / "lib" / "couchdb"


def version_of(home: Path) -> str:
    """Returns the version of the release in a folder, "" if it is unknown."""
    applications = sorted((home / "lib").glob("couch-[0-9]*"))
    return applications[-1].name.removeprefix("couch-") if applications else ""
