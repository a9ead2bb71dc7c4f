"""Adds two scripts to the built site: Mermaid, which draws the diagrams, and our search.

Each reader's browser would otherwise fetch Mermaid from a third party. The libraries are too large
for the repository, so npm fetches them for each build. To upgrade Mermaid, stay with the major
version that Zensical's theme asks for, and look at the diagrams.

Zensical has no setting for another search engine. But its search box only exchanges messages with
a web worker, so we replace that one file by ``search.js`` and its libraries. After an upgrade of
Zensical, try the search box in a browser.
"""

import hashlib
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.support.manifests.examples import ROOT


class Package(NamedTuple):
    name: str
    sha256: str
    script: str
    licences: tuple[str, ...]


MERMAID = Package(
    "@mermaid-js/tiny@12.4.0",
    "3cdf7c097d6c27ff134023e2ee41289663f35382a1b5591295d82df43bcce97b",
    "dist/mermaid.tiny.js",
    ("LICENSE", "THIRD_PARTY_NOTICES"),
)
"""Mermaid's own smaller build, which has all kinds of diagrams that the pages use."""

MINISEARCH = Package(
    "minisearch@7.3.0",
    "0a6204557f38083dd1c91d31add517e155d46e3ce27ae0a10bc52ec5442d4275",
    "dist/umd/index.js",
    ("LICENSE.txt",),
)
STEMMER = Package(
    "stemmer@2.0.1",
    "e94a3698cc7c6efcd2a9f29e94868c64c03416e86a1eea355bb3e5b059608900",
    "index.js",
    ("license",),
)


def unpack(package: Package, archive: Path) -> str:
    """Returns a package's script, after its licences as comments. Exits if the checksum differs."""
    if (found := hashlib.sha256(archive.read_bytes()).hexdigest()) != package.sha256:
        sys.exit(f"{package.name} has the checksum {found}, but we expect {package.sha256}.")
    with tarfile.open(archive) as files:

        def read(name: str) -> str:
            file = files.extractfile(f"package/{name}")
            assert file
            return file.read().decode()

        notices = (f"// {line}\n" for name in package.licences for line in read(name).splitlines())
        return f"// {package.name}\n{''.join(notices)}{read(package.script)}\n"


def fetch(package: Package) -> str:
    npm = shutil.which("npm") or sys.exit("The site needs npm to fetch scripts. Install Node.js.")
    with TemporaryDirectory() as folder:
        command = [npm, "pack", "--prefer-offline", "--loglevel=error", package.name]
        subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)  # noqa: S603
        return unpack(package, next(Path(folder).glob("*.tgz")))


def add_scripts(site: Path) -> None:
    (site / "mermaid").mkdir(exist_ok=True)
    (site / "mermaid" / "mermaid.tiny.js").write_text(fetch(MERMAID))
    (worker,) = site.glob("assets/javascripts/workers/search.*.js")
    stemmer = fetch(STEMMER).replace("export function", "function")  # the worker is no module
    worker.write_text(
        fetch(MINISEARCH) + stemmer + Path(__file__).with_name("search.js").read_text()
    )


if __name__ == "__main__":
    add_scripts(ROOT / "build" / "site")
