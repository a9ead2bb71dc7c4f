"""With the chart's settings, a restart must not make CouchDB refuse valid updates.

Only releases after 3.5 would (docs/reference/compatibility.md#the-next-couchdb).
"""

import time

import pytest

from couchdiscover_sandbox.image import parse_ini
from tests.support.manifests.helm import CLUSTER_CHART, render
from tests.support.running.processes import REAL_PASSWORD
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, put
from tests.support.setups.updates import updating

pytestmark = pytest.mark.slow

SETTING = "serialize_worker_startup"


def fabric_section(*values):
    ini = render(CLUSTER_CHART, *values)["ConfigMap/db-couchdb"]["data"]["chart.ini"]
    return dict(parse_ini(ini)["fabric"])


@pytest.mark.parametrize(
    ("value", "setting"),
    [
        ("config=null", "false"),
        ("config.chttpd.port=5984", "false"),
        ("config.fabric.request_timeout=1", "false"),
        (f"config.fabric.{SETTING}=null", "false"),
        (f"config.fabric.{SETTING}=true", "true"),
    ],
)
@pytest.mark.in_ci
def test_the_setting_is_off_unless_the_user_turns_it_on(value, setting):
    assert fabric_section(value)[SETTING] == setting


def update_during_a_restart(make, home, *values):
    ini = {"chttpd_auth": {"iterations": "10"}, "fabric": fabric_section(*values)}
    sandbox = form_cluster(make(3, real=home, password=REAL_PASSWORD, ini=ini))
    put(sandbox, "couchdb-0", "/orders?q=8")
    ask(sandbox, "couchdb-0", "/orders/_bulk_docs", "POST", {"docs": [{}] * 2000})
    with updating(sandbox, "orders", sandbox.pods[:2], pause=0.01):
        time.sleep(2)
        sandbox.stop("couchdb-2")
        time.sleep(5)
        sandbox.start("couchdb-2")
        run(sandbox, pod="couchdb-2").expect(0)


def test_no_update_is_refused_unless_the_setting_is_on(make_sandbox, real_home):
    update_during_a_restart(make_sandbox, real_home)
    if SETTING in (real_home / "etc" / "default.ini").read_text():
        with pytest.raises(AssertionError, match="false conflicts"):
            update_during_a_restart(make_sandbox, real_home, f"config.fabric.{SETTING}=true")
