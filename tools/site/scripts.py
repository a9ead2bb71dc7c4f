"""Adds Mermaid, the script that draws the diagrams, to the built site.

Otherwise each reader's browser would fetch it from a third party, and show a diagram's source where
that host is blocked. The script is too large for the repository, so npm fetches it for each build.
To upgrade it, stay with the major version that Zensical's theme asks for, and look at the diagrams.
"""

import hashlib
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.manifests.examples import ROOT

PACKAGE = "@mermaid-js/tiny@12.4.0"
"""Mermaid's own smaller build, which has all kinds of diagrams that the pages use."""
SHA256 = "3cdf7c097d6c27ff134023e2ee41289663f35382a1b5591295d82df43bcce97b"
FILES = ("dist/mermaid.tiny.js", "LICENSE", "THIRD_PARTY_NOTICES")


def unpack(archive: Path, site: Path) -> None:
    """Copies the script and its licences into the site. Exits if the checksum differs."""
    if (found := hashlib.sha256(archive.read_bytes()).hexdigest()) != SHA256:
        sys.exit(f"{PACKAGE} has the checksum {found}, but tools/site/mermaid.py expects {SHA256}.")
    (site / "mermaid").mkdir(exist_ok=True)
    with tarfile.open(archive) as package:
        for name in FILES:
            file = package.extractfile(f"package/{name}")
            assert file
            (site / "mermaid" / Path(name).name).write_bytes(file.read())


def add_mermaid(site: Path) -> None:
    npm = shutil.which("npm") or sys.exit("The site needs npm to fetch Mermaid. Install Node.js.")
    with TemporaryDirectory() as folder:
        command = [npm, "pack", "--prefer-offline", "--loglevel=error", PACKAGE]
        subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)  # noqa: S603
        unpack(next(Path(folder).glob("*.tgz")), site)


if __name__ == "__main__":
    add_mermaid(ROOT / "build" / "site")
