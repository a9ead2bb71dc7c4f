"""A client that fails its test if CouchDB answers a valid update with 409.

An application reads the document again after a conflict, and repeats its change. So a false
conflict for a write that was stored makes it apply that change twice.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count, cycle

import requests

from tests.support.setups.nodes import send_request
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import repeating

DOCUMENTS = 12


@contextmanager
def updating(
    sandbox: Sandbox, database: str, pods: Sequence[str], pause: float = 0.15
) -> Iterator[Counter[int]]:
    """Keeps updating documents that nobody else writes, and yields the number of each status.

    After any other status than 201, a document's revision is uncertain, so another one replaces it.
    """
    statuses, revisions = Counter[int](), dict[int, tuple[str, str]]()
    turns, numbers = zip(cycle(range(DOCUMENTS)), cycle(pods)), count()

    def update() -> None:
        slot, pod = next(turns)
        name, revision = revisions.pop(slot, (f"updated-{id(statuses)}-{next(numbers)}", ""))
        with suppress(requests.RequestException):
            body = {"_rev": revision} if revision else {}
            answer = send_request(sandbox, pod, f"/{database}/{name}", "PUT", body)
            statuses[answer.status_code] += 1
            if answer.status_code == 201:
                revisions[slot] = name, answer.json()["rev"]

    with repeating({update: pause}):
        yield statuses
    assert statuses[201] > DOCUMENTS, f"no document was updated: {statuses}"
    assert not statuses[409], f"false conflicts: {statuses}"
