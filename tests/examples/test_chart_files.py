"""Guards against mistakes in the charts that show in their files, without a download of Helm."""

import functools
import operator
import re

import yaml

from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import CLUSTER_CHART
from tests.support.pages.markdown import rows


def templates_that_call(functions):
    paths = (*ROOT.glob("charts/*/templates/*"), *ROOT.glob("examples/helm/templates/*"))
    call = re.compile(rf"\{{\{{[^}}]*\b({functions})\b")
    return [str(path.relative_to(ROOT)) for path in paths if call.search(path.read_text())]


def test_no_template_is_random():
    assert templates_that_call(r"rand[A-Z]\w*|uuidv4|now") == []


def test_only_the_templates_that_skip_hooks_or_refuse_read_the_cluster():
    """``test_skipped_hooks.py`` checks that nothing but hooks depends on what they read."""
    assert {*templates_that_call("lookup")} == {
        "charts/couchdb-cluster/templates/_skips.tpl",
        "charts/couchdb-cluster/templates/check-cluster.yaml",
    }


def test_the_table_of_values_has_the_defaults():
    defaults = yaml.safe_load((CLUSTER_CHART / "values.yaml").read_text())
    for name, default, _ in rows((CLUSTER_CHART / "README.md").read_text(), "| value |"):
        value = functools.reduce(operator.getitem, name.strip("`").split("."), defaults)
        assert value == yaml.safe_load(default.strip("`")), name
