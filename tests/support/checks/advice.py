"""Helpers for tests that follow a message's advice, and check that doing so loses no data.

Such a test can note the ``stored_documents``, check the message with ``advised``, do what it says,
and finish with ``assert_readable``.
"""

from urllib.parse import quote

from tests.support.running.processes import Result
from tests.support.running.runs import run
from tests.support.setups.nodes import send_request
from tests.support.setups.sandbox import Sandbox

Documents = set[tuple[str, str]]
"""Pairs of a database and a document's ID."""

APPLICATION: dict[str, dict[str, object]] = {
    "_security": {"members": {"names": ["ann", "app"]}},
    "_local/device": {"since": 1},
}
"""What an application stores in a database besides documents. Replication copies neither of these,
so advice could easily lose them."""


def advised(
    sandbox: Sandbox, command: str, code: int, advice: str, pod: str | None = None
) -> Result:
    """Runs a command, and asserts its exit code and that its message, a warning or a problem
    contains ``advice``."""
    ended = run(sandbox, *command.split(), pod=pod, COUCHDISCOVER_TIMEOUT="6s" if code == 4 else "")
    problems = [problem["message"] for problem in ended.json.get("problems", ())]
    texts = [ended.json["message"], *ended.json["warnings"], *problems]
    ended.expect(code)
    assert any(advice in text for text in texts) is True, texts
    return ended


def succeed(sandbox: Sandbox, *commands: str) -> None:
    """Runs these commands in turn. Each must exit with 0."""
    for command in commands:
        ended = run(sandbox, *command.split())
        assert ended.code == 0, f"{command}: {ended.last_line}"


def stored_documents(sandbox: Sandbox) -> Documents:
    """Returns the documents in all shard files of the pods, even in files that no shard map lists.

    The entries of ``APPLICATION`` are included, and design documents are not.
    """
    return {
        (path.split("/", 2)[2].rpartition(".")[0], name)
        for pod in sandbox.nodes
        for path, file in sandbox.node(pod).volume.shards.items()
        for name in (
            *(name for name in file.live if not name.startswith("_design/")),
            *(["_security"] if APPLICATION["_security"] in file.settings.values() else []),
            *(["_local/device"] if "device" in file.local else []),
        )
    }


def assert_readable(sandbox: Sandbox, documents: Documents) -> None:
    """Asserts that clients can read all of these documents through each pod."""
    for pod in sandbox.pods:
        answers = {name: send_request(sandbox, pod, f"/{name}/_all_docs") for name, _ in documents}
        rows = {name: answer.json().get("rows", ()) for name, answer in answers.items()}
        found = {(name, row["id"]) for name in rows for row in rows[name]}
        for name, part in documents - found:
            answer = send_request(sandbox, pod, f"/{name}/{part}").json()
            assert part in APPLICATION, f"{pod} lacks {name}/{part}"
            assert APPLICATION[part].items() <= answer.items(), f"{pod} lacks {name}/{part}"


def file_address(path: str) -> str:
    """Returns the path of a shard file in CouchDB's API."""
    return f"/_node/_local/{quote(path, safe='')}"
