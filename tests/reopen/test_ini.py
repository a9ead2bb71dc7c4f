"""Whether the next start of CouchDB is closed, and whose mode it then has."""

from pathlib import Path

import pytest

from couchdiscover.reopen.ini import OUR_FILE, START_CLOSED, update

ADMINS = "[admins]\nadmin = -pbkdf2-hash\n"


def save(folder, mode):
    """Writes the file as CouchDB does after the user's PUT."""
    (folder / "docker.ini").write_text(f"[couchdb]\nmaintenance_mode = {mode}\n{ADMINS}")


@pytest.fixture
def folder(tmp_path):
    (tmp_path / OUR_FILE).write_bytes(START_CLOSED)
    (tmp_path / "docker.ini").write_text(ADMINS)
    return tmp_path


def test_nothing_is_written_without_a_saved_mode(folder):
    before = {file: file.stat().st_ino for file in folder.iterdir()}
    update(folder)
    assert {file: file.stat().st_ino for file in folder.iterdir()} == before


@pytest.mark.parametrize("mode", ["true", "nolb"])
def test_a_mode_of_the_user_comes_back_without_our_owner(folder, mode):
    save(folder, mode)
    update(folder)
    assert (folder / OUR_FILE).read_text() == ""
    assert f"maintenance_mode = {mode}" in (folder / "docker.ini").read_text()


def test_the_start_is_closed_again_after_the_user_has_ended_the_mode(folder):
    for mode in ("true", "false"):
        save(folder, mode)
        update(folder)
    assert (folder / OUR_FILE).read_bytes() == START_CLOSED
    assert (folder / "docker.ini").read_text() == f"[couchdb]\n{ADMINS}"


def test_a_setting_that_is_saved_at_the_same_time_is_kept(folder, monkeypatch):
    save(folder, "false")
    monkeypatch.setattr(Path, "touch", lambda *_: save(folder, "true"))
    update(folder)
    assert "maintenance_mode = true" in (folder / "docker.ini").read_text()
