"""Guards against CouchDB starting on a volume whose data it would not find or cannot use.

A pod of the chart runs a script that checks its volume first. The script must accept a new volume
and its own data, and the advice in its refusals must work.
"""

import os
import re
import subprocess
import tempfile
from dataclasses import dataclass
from functools import cache
from itertools import cycle, permutations
from pathlib import Path

import pytest

from couchdiscover.reopen.compactions import delete_unfinished
from couchdiscover.reopen.ini import OUR_FILE, START_CLOSED
from tests.support.manifests.examples import find
from tests.support.manifests.helm import CLUSTER_CHART, render

SCRIPT = (CLUSTER_CHART / "files" / "check-volume.sh").read_text()
MAPS, SHARD = "_dbs.couch", "shards/00000000-ffffffff/orders.1700000000.couch"


@dataclass(frozen=True)
class Values:
    """``storage.subPath``, and the part of ``database_dir`` below the data folder."""

    sub_path: str = ""
    folder: str = ""

    def __str__(self):
        return f"subPath '{self.sub_path}' and ./data{self.folder}"

    @property
    def place(self):
        """The folder of the volume in which CouchDB has its data."""
        return f"{self.sub_path}{self.folder}".strip("/")


VALUES = [
    Values(),
    Values("a"),
    Values("shards"),
    Values("a/b/c/d/e"),
    Values("", "/db"),
    Values("a", "/db/"),
]


@pytest.fixture
def volume():
    with tempfile.TemporaryDirectory() as name:  # other users cannot enter pytest's folders
        yield Path(name)


@cache
def first_command(source):
    """Returns the command of a pod's first container, in the chart or in a folder of examples."""
    if source == "chart":
        statefulset = render(CLUSTER_CHART)["StatefulSet/db-couchdb"]
    else:
        statefulset = find(source, "StatefulSet")
    return statefulset["spec"]["template"]["spec"]["initContainers"][0]["command"]


def put(volume, place, file=MAPS):
    (volume / place / file).parent.mkdir(parents=True, exist_ok=True)
    (volume / place / file).touch()


def check(volume, values, mode=0o777):
    """Returns the refusal, or "" if CouchDB may start."""
    data = volume / values.sub_path
    data.mkdir(parents=True, exist_ok=True)  # as the kubelet does
    for path in (*volume.rglob("*"), volume):
        path.chmod(mode)
    ended = subprocess.run(
        ["sh", "-c", SCRIPT],
        env={"PATH": os.defpath, "VOLUME": str(volume), "DATA": str(data), "FOLDER": values.folder},
        user=None if os.geteuid() else 5984,  # root can write everywhere
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == bool(ended.stderr)
    return ended.stderr


@pytest.mark.parametrize("values", VALUES, ids=str)
def test_a_new_volume_passes_and_so_does_its_data(volume, values):
    assert check(volume, values) == ""
    put(volume, values.place)
    assert check(volume, values) == ""


@pytest.mark.parametrize(
    ("old", "new", "file"),
    [(*change, file) for change, file in zip(permutations(VALUES, 2), cycle([MAPS, SHARD]))],
    ids=str,
)
def test_each_change_is_refused_and_its_advice_works(volume, old, new, file):
    put(volume, old.place, file)
    refusal = check(volume, new)
    (sub_path,) = re.findall(r'Set storage.subPath to "(.*?)"', refusal)
    advised = Values(
        sub_path, "" if "remove config.couchdb.database_dir" in refusal else new.folder
    )
    assert advised.place == old.place
    assert check(volume, advised) == ""


def test_files_that_were_moved_aside_get_advice_for_one_pod(volume):
    """The user wants one node refilled. A new subPath would concern all pods."""
    put(volume, "old")
    assert "rename their folder so that it begins with a dot" in check(volume, Values())
    (volume / "old").rename(volume / ".old")
    assert check(volume, Values()) == ""


def test_a_volume_of_another_user_is_refused(volume):
    put(volume, "")
    assert "chown -R" in check(volume, Values(), mode=0o555)


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
@pytest.mark.parametrize("has_data", [True, False], ids=["with data", "without data"])
def test_a_full_disk_is_named_and_only_stops_a_node_without_data(volume, has_data):
    if has_data:
        put(volume, "")
    (volume / ".write-test").symlink_to("/dev/full")
    variables = {"PATH": os.defpath, "VOLUME": str(volume), "DATA": str(volume), "POD": "db-1"}
    ended = subprocess.run(
        ["sh", "-c", SCRIPT], env=variables, capture_output=True, text=True, check=False
    )
    assert "The disk of db-1 is full" in ended.stdout + ended.stderr
    assert ended.returncode == (0 if has_data else 1)
    assert not (volume / ".write-test").is_symlink()


@pytest.mark.parametrize("label", ["", "couchdb-0"], ids=["plain", "with --keep-labels"])
@pytest.mark.parametrize("source", ["chart", "statefulset"])
def test_a_copy_of_a_pod_is_refused_before_its_volume_is_touched(volume, source, label):
    command = first_command(source)
    variables = dict.fromkeys(("VOLUME", "DATA", "LOCAL_D"), str(volume))
    variables |= {"PATH": os.defpath, "POD": "copy", "POD_IN_LABEL": label}
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert ended.returncode == 1
    assert ended.stderr.startswith("copy is a copy of a pod.")
    assert not any(volume.iterdir())


def test_every_start_is_closed_unless_the_user_has_saved_a_mode(tmp_path):
    def prepared_file():
        script = CLUSTER_CHART / "files" / "start-closed.sh"
        variables = {"PATH": os.defpath, "LOCAL_D": str(tmp_path)}
        subprocess.run(["sh", script], env=variables, check=True)
        return (tmp_path / OUR_FILE).read_bytes()

    assert prepared_file() == START_CLOSED
    saved = max(tmp_path.glob("*.ini"))
    assert saved.name == "docker.ini", "CouchDB saves its settings in the last file"
    assert prepared_file() == START_CLOSED, "the machine has rebooted"
    saved.write_text("[couchdb]\nmaintenance_mode = nolb\n")
    assert prepared_file() == b""
    assert "nolb" in saved.read_text()


@pytest.mark.parametrize(("mode", "is_ours"), [("false", True), ("true", False), ("nolb", False)])
def test_a_mode_in_the_values_does_not_get_our_owner(mode, is_ours):
    objects = render(CLUSTER_CHART, f"config.couchdb.maintenance_mode={mode}")
    pod = objects["StatefulSet/db-couchdb"]["spec"]["template"]["spec"]
    assert (OUR_FILE in str(pod["initContainers"])) is is_ours
    assert ("LOCAL_D" in str(pod["containers"])) is is_ours


def prepare(source, folder, release="3.5.2", place="prod"):
    """Runs a pod's first container on the volume ``folder/data``, and returns its errors."""
    for path in ("data", "local.d", "image/etc/local.d", f"image/lib/couch-{release}"):
        (folder / path).mkdir(parents=True, exist_ok=True)
    (folder / "hosts").write_text(f"10.0.0.1 db-0.nodes.{place}.svc.cluster.local db-0\n")
    script = first_command(source)[-1].replace("/opt/couchdb/", f"{folder}/image/")
    script = script.replace("/etc/hosts", f"{folder}/hosts")
    variables = dict.fromkeys(("VOLUME", "DATA"), f"{folder}/data")
    variables |= {"PATH": os.defpath, "POD": "db-0", "POD_IN_LABEL": "db-0"}
    variables |= {"LOCAL_D": f"{folder}/local.d"}
    ended = subprocess.run(["sh", "-c", script], env=variables, capture_output=True, check=False)
    assert bool(ended.returncode) is bool(ended.stderr)
    return ended.stderr.decode()


@pytest.mark.parametrize("source", ["chart", "statefulset"])
@pytest.mark.parametrize(
    ("release", "has_marker", "refuses"),
    [("3.3.3", True, True), ("3.3.3", False, False), ("3.4.3", True, False)],
)
def test_a_release_that_would_empty_the_files_does_not_start(
    tmp_path, source, release, has_marker, refuses
):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / ("couchdiscover-xxhash.couch" if has_marker else MAPS)).touch()
    assert ("would empty the files" in prepare(source, tmp_path, release)) is refuses


@pytest.mark.parametrize("saved", ["", "true"])
def test_the_example_starts_closed_unless_the_user_has_saved_a_mode(tmp_path, saved):
    (tmp_path / "local.d").mkdir()
    (tmp_path / "local.d/docker.ini").write_text(f"[couchdb]\nmaintenance_mode = {saved}\n")
    assert prepare("statefulset", tmp_path) == ""
    assert (tmp_path / "local.d" / OUR_FILE).read_bytes() == (b"" if saved else START_CLOSED)


@pytest.mark.parametrize("source", ["chart", "statefulset", "reopen"])
def test_only_the_files_of_interrupted_compactions_are_deleted(tmp_path, source):
    kept = {MAPS, SHARD, f"{SHARD}.compact", f".aside/{SHARD}.compact.data"}
    nested = SHARD.replace("orders", "shop/orders")
    for file in (*kept, f"{SHARD}.compact.data", f"{nested}.compact.meta"):
        put(tmp_path, "data", file)
    if source == "reopen":
        delete_unfinished(tmp_path / "data")
    else:
        assert prepare(source, tmp_path) == ""
    files = (tmp_path / "data").rglob("*.couch*")
    assert {str(file.relative_to(tmp_path / "data")) for file in files} - {
        ".couchdiscover-places"
    } == kept


@pytest.mark.parametrize("source", ["chart", "statefulset"])
def test_a_volume_keeps_its_node_away_from_each_other_place(tmp_path, source):
    def blocked_in(place):
        assert prepare(source, tmp_path, place=place) == ""
        return set(re.findall(r'"db-7\.nodes\.(\w+)', (tmp_path / "local.d/inetrc").read_text()))

    assert [*map(blocked_in, ("prod", "prod", "copy", "third", "prod"))] == [
        *(set(), set(), {"prod"}, {"prod", "copy"}, {"copy", "third"})
    ]
