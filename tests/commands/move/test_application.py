"""After each command that changes shard copies, everything that an application uses still works.

Several parts of CouchDB remember which copies they have worked with, so they could break even
though every document has arrived. actions/listeners.py describes those parts.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.setups.application import INI, Application
from tests.support.setups.nodes import ask
from tests.support.setups.real_moves import move, start_move, wait_for_kill, with_short_waits
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]


def install(make, nodes):
    """The operator enables ``couch_peruser`` once. Nodes that join later are left to ``run``."""
    sandbox = with_short_waits(form_cluster(make(nodes, ini=INI)))
    configure(sandbox, sandbox.pods, "couch_peruser/enable", "true")
    return sandbox, Application(sandbox, form_cluster(make(1, namespace="remote", ini=INI)))


def add_pod(sandbox):
    """Adds a pod whose node has disabled ``couch_peruser``, because no ``run`` came in time."""
    sandbox.scale(sandbox.replicas + 1)
    path = "/_node/_local/_config/couch_peruser/enable"
    wait_until(lambda: ask(sandbox, sandbox.pods[-1], path) == "false")
    return sandbox


def run_and_use(sandbox, application, *words, pod=None):
    application.wait_until_quiet()
    run(sandbox, *words, pod=pod).expect(0)
    application.assert_works()


@pytest.mark.in_ci
def test_after_a_scale_up_and_a_move_to_files_from_before_a_restart(real_sandbox):
    sandbox, application = install(real_sandbox, 2)
    run_and_use(add_pod(sandbox), application, "scale", "--replicas=3")

    # A killed run leaves such files. They are complete, so nothing is written to them.
    name, path = sandbox.nodes["couchdb-2"].name, "/_node/_local/_dbs/_replicator"
    shard_map = ask(sandbox, "couchdb-0", path)
    application.wait_until_quiet()
    for range_ in shard_map["by_node"].pop(name):
        shard_map["by_range"][range_].remove(name)
    ask(sandbox, "couchdb-0", path, "PUT", shard_map)
    wait_until(lambda: name not in ask(sandbox, "couchdb-2", path)["by_node"])
    sandbox.restart("couchdb-2")
    form_cluster(sandbox)
    application.wait_until_quiet()
    move(sandbox, "rebalance")
    application.wait_until_quiet()  # until the former owners have stopped their replications
    application.assert_works()


def test_after_a_rebalance_a_killed_drain_a_scale_down_a_refill_and_an_adoption(real_sandbox):
    sandbox, application = install(real_sandbox, 3)
    run_and_use(form_cluster(add_pod(sandbox)), application, "rebalance")
    application.wait_until_quiet()
    killed = start_move(sandbox, "drain", "--replicas=3")
    wait_until(lambda: "Copied shards/" in killed.read("err"))
    killed.kill()
    wait_for_kill(sandbox, killed)
    run_and_use(sandbox, application, "drain", "--replicas=3")
    run_and_use(sandbox, application, "scale", "--replicas=3")
    sandbox.replace("couchdb-2", data=False)
    run_and_use(sandbox, application, "run", pod="couchdb-2")
    sandbox.rename(namespace="restored")
    run_and_use(sandbox, application, "adopt", "--replications=start")
