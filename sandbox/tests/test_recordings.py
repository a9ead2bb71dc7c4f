"""Guards against a simulated CouchDB that responds differently from recorded real nodes.

Each ``Recording`` starts with new nodes and replays the recorded requests. Its ``events`` repeat
what happened to the real nodes between requests. Time is simulated.
"""

import functools
import json
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from couchdiscover_sandbox.couchdb import Node
from couchdiscover_sandbox.couchdb.config import Sections
from tests.support.setups.direct_calls import INI, Clock, call, request

SLOW = 0.9
"""If a recorded answer took longer than this many seconds, the simulated one must take as long."""

SKIPPED = re.compile(
    r"GET (/_utils/|/_active_tasks|.*/_versions|.*/_stats/.*|/_session|/db2/_shards)"
)
"""Requests that couchdiscover does not use, and one whose answer is random."""

SKIPPED_ACTIONS = ("add_node", "receive_cookie", "remove_node", "nonsense", "nosuch")
"""Actions of ``/_cluster_setup`` that couchdiscover does not use. Nodes that were added with
``add_node`` are added with a document instead."""


@functools.cache
def recorded(name):
    path = Path(__file__).parents[2] / "tests" / "recorded" / f"{name}.json"
    exchanges: list[dict[str, Any]] = json.loads(path.read_text())
    return exchanges


class Replay(Clock):
    """Simulated nodes in place of the recorded ones."""

    def __init__(self, count, domain, **options):
        super().__init__()
        names = [f"couchdb@{domain.format(i)}" for i in range(count)]
        self.members = [Node(self, name=name, **options) for name in names]
        for node in self.members:
            # The recordings end before CouchDB creates the design document in ``_users``.
            node.databases.auth_design_after = math.inf


Event = Callable[[Replay], object]


@dataclass(frozen=True)
class Recording:
    """The recorded exchanges from ``first`` to ``last``, which start with new nodes."""

    first: int
    last: int
    nodes: int = 1
    ini: Sections = field(default_factory=dict)
    running: bool = True
    events: Mapping[int, Event] = field(default_factory=dict)
    """Events by the number of the exchange before which they happened."""
    file: str = "couchdb-3.5.2"

    def __str__(self):
        return f"{self.file.removeprefix('couchdb-')}: {self.first} to {self.last}"


def stop(*indexes):
    def event(replay):
        for index in indexes:
            replay.members[index].stop()

    return event


def start(index, then=0.0):
    def event(replay):
        replay.members[index].start()
        replay.wait(then)

    return event


def put(path, body=None):
    return lambda replay: replay.members[0].handle(request("PUT", path, body))


def maintenance(value):
    return lambda replay: replay.members[1].config.set("couchdb", "maintenance_mode", value)


def freeze(replay):
    replay.members[2].freeze()
    replay.wait(70)  # CouchDB does not answer while it is connected to a frozen node


def change_settings(replay):
    replay.members[1].config.set("chttpd_auth", "secret", "another")
    replay.members[2].wipe(data=False)


def stop_two(replay):
    put("/db1")(replay)
    put("/_users/org.couchdb.user:bob", {})(replay)
    stop(0, 1)(replay)


LOCAL = {"chttpd": {"bind_address": "127.0.0.1"}}
EASY = {"chttpd_auth_lockout": {"mode": "off"}}  # wrong passwords are sent again and again
USERS = {"chttpd": INI["chttpd"] | {"require_valid_user": "true"}}
USERS_BUT = {"chttpd": INI["chttpd"] | {"require_valid_user_except_for_up": "true"}}
NO_SECRET: Sections = {"chttpd_auth": {}}
SEEDS = [f"couchdb@rec-{i}.rec.default.svc.cluster.local" for i in range(3)]
NAMED = {"admins": {"admin": "sandbox password"}, "chttpd_auth": {"secret": "5ec7e7" * 5 + "00"}}

RECORDINGS = [
    Recording(0, 30, ini=LOCAL | EASY),
    Recording(31, 50, ini=LOCAL | EASY | {"admins": {}}),
    Recording(51, 112, 2, EASY),
    Recording(113, 126, ini=EASY | {"cluster": {"n": "1"}}),
    Recording(127, 130, ini=EASY | {"couchdb": {"single_node": "true"}}),
    Recording(131, 160, ini=EASY | USERS),
    Recording(191, 199, ini=EASY | USERS_BUT),
    Recording(200, 210),
    Recording(219, 223, ini=LOCAL),
    Recording(226, 228, ini=LOCAL),
    Recording(293, 309, 3),
    Recording(313, 317, 3, events={315: stop(2), 317: start(2, 40)}),
    Recording(318, 320, 3, events={320: freeze}),
    Recording(321, 321),
    Recording(322, 327, 2, NO_SECRET),
    Recording(329, 332, 2),
    Recording(342, 349, 3, events={348: change_settings}),
    Recording(356, 366, 4, events={359: put("/db1"), 363: put("/db1/d", {"a": 1})}),
    Recording(367, 369, 3, {"cluster": {"seedlist": ",".join(SEEDS)}}, running=False,
        events={367: start(0), 369: start(1, 2)}),
    Recording(412, 419, 3, events={415: stop_two}),
    Recording(420, 449, 3, events={
        423: lambda replay: (put("/db1")(replay), maintenance("true")(replay)),
        432: maintenance("nolb"),
        441: maintenance("false"),
    }),
    Recording(467, 471, 2),
    *(
        recording
        for release in ("3.3.3", "3.4.3")
        for recording in (
            Recording(0, 101, ini=EASY | NAMED, file=f"couchdb-{release}"),
            Recording(204, 213, 2, EASY | NAMED | NO_SECRET, file=f"couchdb-{release}",
                events={208: lambda replay: replay.wait(1)}),
            Recording(364, 374, ini=NAMED, file=f"couchdb-{release}"),
            Recording(375, 387, ini=NAMED | EASY | USERS,
                file=f"couchdb-{release}"),
        )
    ),
]  # fmt: skip


@pytest.mark.parametrize("recording", RECORDINGS, ids=str)
def test_answers_are_as_recorded(recording):
    is_newest = recording.file == "couchdb-3.5.2"
    domain = ("rec-{}.rec" if is_newest else "couchdb-{}.couchdb") + ".default.svc.cluster.local"
    release = recording.file.removeprefix("couchdb-")
    ini = INI | recording.ini
    replay = Replay(recording.nodes, domain, version=release, ini=ini, running=recording.running)
    errors = []
    for number in range(recording.first, recording.last + 1):
        exchange = recorded(recording.file)[number]
        if number in recording.events:
            recording.events[number](replay)
        start = replay.now()
        answer = repeat(replay, exchange, ini["admins"].get("admin", "secret"))
        if answer is not None:
            errors += differences(exchange, answer, replay.now() - start, number)
        replay.wait(0.5 if is_newest else 0.02)
    assert not errors, "\n".join(errors)


def repeat(replay, exchange, password):
    """Sends a recorded request to the simulated node. Returns the answer, None if it is skipped."""
    sent, node = exchange["request"], replay.members[int(exchange["node"][-1])]
    path, body = sent["path"], sent["body"]
    action = body.get("action") if isinstance(body, dict) else None
    if action == "add_node" and exchange["response"]["status"] == 201:
        name = f"{body.get('name', 'couchdb')}@{body['host']}"
        node.handle(
            request("PUT", f"/_node/_local/_nodes/{name}", {}, credentials=f"admin:{password}")
        )
    resource, _, query = path.partition("?")
    if SKIPPED.fullmatch(f"{sent['method']} {resource}") or action in SKIPPED_ACTIONS:
        return None
    accounts = {"none": None, "good": f"admin:{password}", "bad": "admin:wrong"}
    credentials = accounts.get(sent["auth"], "nobody:wrong")
    if "rev=" in query or "_rev" in (body or ()):
        # All recorded revisions were the current ones.
        document = call(node, "GET", resource, credentials=accounts["good"]).content
        revision = json.loads(document)["_rev"]
        if query:
            path, body = f"{resource}?rev={revision}", None
        else:
            path, body = resource, {"_rev": revision}
    return call(node, sent["method"], path, body, credentials=credentials)


def differences(exchange, answer, seconds, number):
    """Returns how an answer differs from the recorded one. It may have fewer keys."""
    real, errors = exchange["response"], []
    body = json.loads(answer.content or '""')
    expected, actual = normalize(select(real["body"], body)), normalize(body)
    if exchange["request"]["method"] == "HEAD":
        expected = actual = None
    is_anonymous = real["status"] in (401, 404) and exchange["request"]["auth"] == "none"
    if is_anonymous:  # the reason depends on the path
        if answer.status not in (401, real["status"]):
            errors.append(f"recorded {real['status']}, got {answer.status}")
    elif (real["status"], expected) != (answer.status, actual):
        errors.append(f"recorded {real['status']} {expected}\n  got {answer.status} {actual}")
    recorded_seconds = exchange.get("elapsed_s", 0.0)
    if recorded_seconds > SLOW and abs(seconds - recorded_seconds) > 0.25 * recorded_seconds:
        errors.append(f"took {seconds:.2f} s, recorded {recorded_seconds} s")
    title = f"{number} {exchange['request']['method']} {exchange['request']['path']}"
    return [f"{title}: {error}" for error in errors]


def select(recorded_body, body):
    """Returns a recorded body with only those keys that the simulated one has."""
    if (
        isinstance(recorded_body, list)
        and isinstance(body, list)
        and len(recorded_body) == len(body)
    ):
        return list(map(select, recorded_body, body))
    if not isinstance(recorded_body, dict) or not isinstance(body, dict):
        return recorded_body
    return {key: select(value, body[key]) for key, value in recorded_body.items() if key in body}


def normalize(value, key=""):
    """Returns a body in which random and measured values are replaced by their types."""
    if key in ("uuid", "secret", "ref", "sizes", "instance_start_time", "uptime", "shard_suffix",
               "port", "bind_address", "update_seq", "changelog"):  # fmt: skip
        return type(value).__name__
    if isinstance(value, dict):
        return {name: normalize(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return sorted(map(str, map(normalize, value)))
    if not isinstance(value, str):
        return value
    # Hashes and revisions can be parts of other texts. Simulated password hashes have fewer rounds.
    return re.sub(r"(?<=hex,hex),[0-9]+$", "", re.sub(r"[0-9a-f]{32,64}", "hex", value))


# --- a node's own files ---


def shape(value):
    """Returns a value with keys and types only, and of each list only the first entry."""
    if isinstance(value, dict):
        return {"node" if "@" in key else key: shape(item) for key, item in value.items()}
    return [shape(item) for item in value[:1]] if isinstance(value, list) else type(value).__name__


FILES = {
    5: "_all_dbs",
    6: "_nodes/_all_docs?include_docs=true",
    7: "_dbs/_all_docs?include_docs=true&conflicts=true",
    127: "{shard}",
    349: "_dbs",
    350: "_dbs/_local_docs?include_docs=true",
}
"""The requested files by the number of the recorded exchange."""


@pytest.mark.parametrize("number", FILES)
def test_files_are_as_recorded(number):
    replay = Replay(2, "couchdb-{}.couchdb.prod.svc.cluster.local", ini=INI)
    first, second = replay.members
    put(f"/_node/_local/_nodes/{second.name}", {})(replay)
    replay.wait(1)
    put("/db")(replay)
    replay.wait(1)
    shard = json.loads(call(first, "GET", "/_node/_local/_all_dbs").content)[-1]
    path = FILES[number].format(shard=quote(shard, safe=""))
    body = json.loads(call(first, "GET", f"/_node/_local/{path}").content)
    real = shape(recorded("files-3.5.2")[number]["response"]["body"])
    assert select(real, shape(body)) == shape(body)
