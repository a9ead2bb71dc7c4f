"""Scales the chart from three pods to five and back, with its default values, under a writer.

By default, CouchDB's internal replication fills the new copies, and its rules differ between
releases. It must continue over many batches, and a partitioned database needs files that were
created as partitioned.
"""

from tests.support.cluster.counting import copies_by_path, count_in_each_copy
from tests.support.setups.large_database import VIEW, store
from tests.support.waiting import wait_until

FIRST = "db-couchdb-0"

LARGE, PARTITIONED = DATABASES = ("large", "partitioned")
ON_FIVE = "partitioned-on-five"
"""A scale-up need not move a small database, but this one has copies on the pods that leave."""
LARGE_DOCUMENTS = 50_000
PARTITIONS = [f"d0{number}" for number in range(6)]
PER_PARTITION = 1000


def ids_in(partition):
    return [f"{partition}:{number:04}" for number in range(PER_PARTITION)]


def listed(namespace, pod, path, database=PARTITIONED):
    return [row["id"] for row in namespace.ask(pod, f"/{database}/{path}")["rows"]]


def create_partitioned(namespace, database):
    assert namespace.ask(FIRST, f"/{database}?partitioned=true", "PUT")["ok"]
    documents = ({"_id": name} for partition in PARTITIONS for name in ids_in(partition))
    store(namespace.ask_with_curl, FIRST, database, [VIEW, *documents])


def create_databases(namespace):
    """The documents are tiny, because the number of batches matters, and not their size."""
    assert namespace.ask(FIRST, f"/{LARGE}", "PUT")["ok"]
    documents = ({"_id": f"d{number:07}"} for number in range(LARGE_DOCUMENTS))
    store(namespace.ask_with_curl, FIRST, LARGE, documents)
    create_partitioned(namespace, PARTITIONED)


def assert_partitions(namespace, size, database):
    """Reads each copy, and queries each partition, through all pods in turn."""
    assert count_in_each_copy(namespace, FIRST, database) == len(PARTITIONS) * PER_PARTITION
    for path, pods in copies_by_path(namespace, FIRST, database).items():
        assert [namespace.ask(pod, path)["props"].get("partitioned") for pod in pods] == [True] * 3
    for number, partition in enumerate(PARTITIONS):
        pod, path = f"db-couchdb-{number % size}", f"_partition/{partition}"
        assert namespace.ask(pod, f"/{database}/{path}")["doc_count"] == PER_PARTITION
        for query in ("_all_docs", "_design/app/_view/all?reduce=false"):
            assert listed(namespace, pod, f"{path}/{query}", database) == ids_in(partition)


def assert_complete(namespace, size):
    namespace.assert_data_on(FIRST, size)
    assert count_in_each_copy(namespace, FIRST, LARGE) == LARGE_DOCUMENTS
    assert_partitions(namespace, size, PARTITIONED)


def test_the_chart_is_installed_with_its_default_values(namespace, cluster, client):
    cluster.succeed(*cluster.installation("--timeout=10m"))
    create_databases(namespace)
    client.start(databases=DATABASES)
    assert_complete(namespace, 3)


def test_three_pods_become_five(namespace, cluster):
    cluster.upgrade("replicas=5")
    assert_complete(namespace, 5)
    create_partitioned(namespace, ON_FIVE)
    for database in (LARGE, ON_FIVE):
        holders = set().union(*copies_by_path(namespace, FIRST, database).values())
        assert holders & {"db-couchdb-3", "db-couchdb-4"}, database


def test_five_pods_become_three(namespace, cluster, client):
    cluster.upgrade("replicas=3")
    namespace.kubectl(
        "wait", "--for=delete", "pod/db-couchdb-3", "pod/db-couchdb-4", "--timeout=3m"
    )
    assert_complete(namespace, 3)
    assert_partitions(namespace, 3, ON_FIVE)
    client.stop()

    def partition_has_the_clients_documents():
        written = [name for name in listed(namespace, FIRST, "_all_docs") if "client:" in name]
        return written and listed(namespace, FIRST, "_partition/client/_all_docs") == written

    wait_until(partition_has_the_clients_documents, 60, pause=1)  # the last write can be in flight
