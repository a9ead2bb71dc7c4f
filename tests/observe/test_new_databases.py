"""Guards against confusing a database that a client has just created with an older one.

For example, a database is not new merely because the node that knows it has returned.
"""

from couchdiscover.cluster.nodes import Config, MaintenanceOwner
from couchdiscover.observe.new_databases import NewDatabases
from tests.support.cases import cases
from tests.support.stubs.observations import SAME, database, member, names, observation

SHOP = database("shop", 0, 1)
REFILLING = Config(SAME, maintenance="true", maintenance_owner=MaintenanceOwner.REFILL)


@cases(
    ("only time has passed", {"uptime": 110.0}, True),
    ("a restart", {"started": "later"}, False),
    ("another volume", {"uuid": "new"}, False),
    ("a lost connection", {"connected": names(0)}, False),
    ("the maintenance mode has begun", {"config": REFILLING}, False),
)
def test_a_database_is_new_only_if_it_appears_on_an_undisturbed_node(changes, is_new):
    databases, before = NewDatabases(), observation(member(0, 1))
    databases.update_and_find_files(before, before)
    now = observation(member(0, 1, maps=[SHOP], **changes))
    assert databases.update_and_find_files(now, before).databases == (["shop"] if is_new else [])


def test_a_node_that_returns_brings_no_new_database():
    databases, before = NewDatabases(), observation(member(0, 1))
    databases.update_and_find_files(before, before)
    assert not databases.update_and_find_files(
        observation(member(0, 1), member(1, 0, maps=[SHOP])), before
    )


@cases(
    ("that member could have brought it", Config(SAME), False),
    ("it is compared after the maintenance mode", REFILLING, True),
)
def test_a_member_is_outside_the_statefulset(config, is_new):
    databases, before = NewDatabases(), observation(member(0, 9, config=config))
    databases.update_and_find_files(before, before)
    now = observation(member(0, 9, maps=[SHOP], config=config))
    assert bool(databases.update_and_find_files(now, before)) is is_new
