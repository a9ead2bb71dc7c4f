"""Guards against mistakes in the charts that show in their files, without a download of Helm."""

import functools
import operator
import re

import yaml

from tests.support.examples import ROOT
from tests.support.helm import CLUSTER_CHART
from tests.support.markdown import rows


def test_no_template_reads_the_cluster_or_is_random() -> None:
    for path in (*ROOT.glob("charts/*/templates/*"), *ROOT.glob("examples/helm/templates/*")):
        assert not re.search(r"\{\{[^}]*\b(lookup|rand[A-Z]\w*|uuidv4|now)\b", path.read_text())


def test_the_table_of_values_has_the_defaults() -> None:
    defaults = yaml.safe_load((CLUSTER_CHART / "values.yaml").read_text())
    for name, default, _ in rows((CLUSTER_CHART / "README.md").read_text(), "| value |"):
        value = functools.reduce(operator.getitem, name.strip("`").split("."), defaults)
        assert value == yaml.safe_load(default.strip("`")), name
