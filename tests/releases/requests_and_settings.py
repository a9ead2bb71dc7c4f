"""Probes of documents, the users' replications, files, settings and logins."""

import gzip
import hashlib
import shutil
import socket
import time
from base64 import b64encode
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote

from couchdiscover.couch.file_format import BLOCK
from couchdiscover.couch.sessions import expiring_session
from couchdiscover_sandbox.real import NodeStartError
from tests.releases.lab import CONFIG, IN_MEMORY, Lab, Node, happens, probe, unanimous, unique
from tests.support.waiting import wait_until

XXHASH_FILE = Path(__file__).parents[1] / "recorded" / "xxhash.couch"
"""A database with one document, as CouchDB 3.5.2 writes it by default."""

# --- documents ---


@probe
def serves_shard_files(lab: Lab) -> bool:
    database = lab.create(lab.a)
    lab.a.ask(f"/{database}/doc", "PUT", {})
    return lab.a.has(f"{database.file}/doc") and not lab.b.has(database.file)


@probe
def repeated_revisions_are_missing(lab: Lab) -> bool:
    database = lab.create(lab.a)
    ((name, revision),) = lab.a.fill(database, 1).items()
    assert not lab.a.ask(f"{database.file}/_revs_diff", "POST", {name: [revision]})
    return bool(lab.a.ask(f"{database.file}/_revs_diff", "POST", {name: [revision] * 2}))


@probe
def recomputes_digests(lab: Lab) -> bool:
    first, second = (f"/{lab.create(lab.a)}/doc" for _ in range(2))
    headers = {"Content-Type": "image/png", "Content-Encoding": "gzip"}
    lab.a.ask(f"{first}/file", "PUT", data=gzip.compress(b"picture"), headers=headers)
    whole = lab.a.ask(f"{first}?attachments=true&revs=true", headers={"Accept": "application/json"})
    lab.a.ask(f"{second}?new_edits=false", "PUT", whole)
    document = lab.a.ask(first)
    return lab.a.ask(first, "PUT", document)["rev"] != lab.a.ask(second, "PUT", document)["rev"]


@probe
def recreated_attachments_get_their_revision(lab: Lab) -> bool:
    path = f"/{lab.create(lab.a)}/doc"
    lab.a.ask(f"{path}?rev={lab.a.ask(path, 'PUT', {})['rev']}", "DELETE")
    lab.a.ask(path, "PUT", {"_attachments": {"file": {"data": b64encode(b"x").decode()}}})
    return lab.a.ask(path)["_attachments"]["file"]["revpos"] == 3


@probe
def limits_requests_to_2_gb(lab: Lab) -> bool:
    """The request only announces its size, and ends before its body."""
    connection = HTTPConnection(lab.a.process.address, lab.a.process.port, timeout=60)
    headers = {
        "Authorization": "Basic " + b64encode(":".join(lab.a.login).encode()).decode(),
        "Content-Type": "application/json",
        "Content-Length": str(2**31 + 1),
    }
    connection.request("POST", f"/{lab.create(lab.a)}/_bulk_docs", headers=headers)
    with connection.sock as sock:
        sock.shutdown(socket.SHUT_WR)
        return sock.recv(100).startswith(b"HTTP/1.1 413")


# --- the users' replications ---


@probe
def replicator_refuses_local_documents(lab: Lab) -> bool:
    with lab.apart() as own:
        own.a.ask("/_replicator", "PUT")
        return own.a.send("/_replicator/_local/note", "PUT", {}).status_code == 403


@probe
def replications_follow_maps(lab: Lab) -> bool:
    def runners() -> list[str]:
        return [job["node"] for job in lab.a.ask("/_scheduler/jobs")["jobs"]]

    login = {"basic": dict(zip(("username", "password"), lab.a.login, strict=True))}
    ends = {
        end: {"url": f"{lab.a.url}/{lab.create(lab.a)}", "auth": login}
        for end in ("source", "target")
    }
    database = lab.create(lab.a, ending="/_replicator")
    lab.a.ask(f"/{quote(database, safe='')}/job", "PUT", {**ends, "continuous": True})
    wait_until(lambda: runners() == [lab.a.name])
    lab.write_map(database, lab.b)
    return happens(lambda: lab.a.name not in runners())


@probe
def reports_replicator_stability(lab: Lab) -> bool:
    return "cluster_is_stable" in lab.a.ask("/_node/_local/_stats/couch_replicator")


@probe
def lists_no_jobs_while_a_peer_starts(lab: Lab) -> bool:
    """A starting node connects before its replicator runs. Stopping it makes that state last."""
    options = {"couchdb-1": {"arguments": ['-eval "application:stop(couch_replicator)"']}}
    with lab.apart(2, pod_options=options) as own:
        fails = happens(lambda: own.a.send("/_scheduler/jobs").status_code == 500)
        own.b.process.stop(kill=True)
        wait_until(lambda: own.a.send("/_scheduler/jobs").ok)
        return fails


# --- files ---


def _writes_md5(lab: Lab) -> bool:
    """Whether the last header of a new file has an MD5 checksum. See ``couch/file_format.py``."""
    database = lab.create(lab.a)
    lab.a.fill(database, 1)
    (path,) = lab.a.process.data.glob(f"shards/*/{database}.*.couch")
    content = path.read_bytes()
    header = content[content[::BLOCK].rindex(1) * BLOCK :]
    checksum, term = header[5:21], header[21 : 5 + int.from_bytes(header[1:5])]
    return hashlib.md5(term).digest() == checksum


@probe
def writes_xxhash(lab: Lab) -> bool:
    return not _writes_md5(lab)


@probe
def can_write_xxhash(lab: Lab) -> bool:
    lab.a.set("couchdb/write_xxhash_checksums", "false")
    assert _writes_md5(lab)
    lab.a.set("couchdb/write_xxhash_checksums", "true")
    return not _writes_md5(lab)


@probe
def reads_only_md5(lab: Lab) -> bool:
    shutil.copy(XXHASH_FILE, lab.a.process.data)
    return lab.a.ask(f"/_node/_local/{XXHASH_FILE.stem}")["doc_count"] == 0


# --- settings ---


def _saved_settings(node: Node) -> str:
    return (node.process.folder / "local.ini").read_text()


@probe
def keeps_settings_in_memory(lab: Lab) -> bool:
    lab.a.ask(f"{CONFIG}/probe/saved", "PUT", "on-disk")
    lab.a.set("probe/unsaved", "in-memory")
    assert "on-disk" in _saved_settings(lab.a)
    is_set = lab.a.ask(f"{CONFIG}/probe/unsaved") == "in-memory"
    return is_set and "in-memory" not in _saved_settings(lab.a)


@probe
def deleted_settings_return_to_the_file(lab: Lab) -> bool:
    with lab.apart(ini={"probe": {"key": "on-disk"}}) as own:
        own.a.set("probe/key", "in-memory")
        own.a.ask(f"{CONFIG}/probe/key", "DELETE", headers=IN_MEMORY)
        return own.a.send(f"{CONFIG}/probe/key").json() == "on-disk"


@probe
def any_semicolon_begins_a_comment(lab: Lab) -> bool:
    with lab.apart(ini={"probe": {"word": "plum;tree"}}) as own:
        return own.a.ask(f"{CONFIG}/probe/word") == "plum"


@probe
def peruser_disables_itself(lab: Lab) -> bool:
    with lab.apart(ini={"couch_peruser": {"enable": "true"}}) as own:
        return happens(lambda: "enable = false" in _saved_settings(own.a))


@probe
def masks_the_password_of_nouveau(lab: Lab) -> bool:
    password, later = unique("made-up-"), unique("later-")
    lab.a.set("nouveau/ssl_password", password)
    lab.a.set("probe/mark", later)
    wait_until(lambda: later in lab.a.process.read_log())
    return password not in lab.a.process.read_log()


@probe
def no_metrics_while_closed(lab: Lab) -> bool:
    def fails_while_closed(node: Node) -> bool:
        assert node.send("/_node/_local/_prometheus").ok
        node.set("couchdb/maintenance_mode", "true")
        return node.send("/_node/_local/_prometheus").status_code == 500

    with lab.apart() as own:
        return unanimous(alone=fails_while_closed(own.a), with_a_peer=fails_while_closed(lab.a))


# --- logins ---


@probe
def accepts_signed_sessions(lab: Lab) -> bool:
    user, password = lab.a.login
    lab.a.ask("/_session", "POST", {"name": user, "password": password})  # creates the secret

    def is_accepted(seconds: int) -> bool:
        cookie = expiring_session(lab.a.ask(CONFIG), user, time.time(), seconds)
        return lab.a.send(CONFIG, auth=None, cookies={"AuthSession": cookie}).ok

    return is_accepted(60) and not is_accepted(-1)


@probe
def reads_all_password_schemes(lab: Lab) -> bool:
    digest = hashlib.pbkdf2_hmac("sha256", b"made-up", b"salt", 10).hex()
    with lab.apart() as own:
        own.a.ask(f"{CONFIG}/admins/ann?raw=true", "PUT", f"-pbkdf2:sha256-{digest},salt,10")
        return own.a.send(CONFIG, auth=("ann", "made-up")).ok


@probe
def locks_accounts(lab: Lab) -> bool:
    with lab.apart() as own:
        for _ in range(5):
            assert own.a.send(CONFIG, auth=(own.a.login[0], "mistyped")).status_code == 401
        return own.a.send(CONFIG).status_code == 403


@probe
def reads_the_zone_variable(lab: Lab) -> bool:
    with lab.apart(pod_options={"couchdb-0": {"arguments": ["-env COUCHDB_ZONE north"]}}) as own:
        return own.a.ask(f"/_node/_local/_nodes/{own.a.name}").get("zone") == "north"


@probe
def short_handler_names(lab: Lab) -> bool:
    try:
        with lab.apart(ini={"chttpd": {"authentication_handlers": "cookie, default"}}) as own:
            return own.a.send(CONFIG).ok
    except NodeStartError:
        return False
