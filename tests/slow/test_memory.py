"""Guards against peak memory that grows steeply with the number of databases or checkpoints.

The limits here are generous. ``tests/benchmarks`` measures the exact numbers, also for whole moves.
"""

import sys

import pytest

from tests.support.running.many_checkpoints import (
    measure_with_checkpoints,
    of_couchdb,
    of_pouchdb,
)
from tests.support.running.many_databases import Work, cluster_for, measure

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")


def peak_memory(work, databases):
    """Returns the peak memory of a command in KiB. A move is only planned: it takes too long."""
    is_planned = work is Work.DRAIN
    words = [*work.words, "--dry-run"] if is_planned else work.words
    with cluster_for(work, databases) as sandbox:
        usage = measure(sandbox, words, pod=work.pod, code=3 if is_planned else 0)
    return 1024 * usage.memory


@pytest.mark.parametrize(
    ("work", "few", "many", "limit"),
    [
        (Work.POD, 0, 6000, 2.5),
        (Work.CHECK, 0, 6000, 2.5),
        (Work.ADOPT, 100, 400, 9.0),
        (Work.DRAIN, 0, 1200, 6.0),
    ],
)
def test_kibibytes_for_each_further_database(work, few, many, limit):
    growth = (peak_memory(work, many) - peak_memory(work, few)) / (many - few)
    assert growth <= limit


@pytest.mark.parametrize(
    ("checkpoint", "devices"),
    [pytest.param(of_pouchdb, 8000, id="PouchDB"), pytest.param(of_couchdb, 400, id="CouchDB")],
)
def test_a_refill_with_many_checkpoints_fits_into_its_pod(checkpoint, devices):
    assert measure_with_checkpoints(Work.POD, checkpoint, devices).memory < 128
