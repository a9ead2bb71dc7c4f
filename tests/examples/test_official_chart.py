"""Guards against a guide for the official chart that has drifted from either chart.

The guide must name only values that our schema accepts. It must also cover all official values,
which we can check only if E2E_COUCHDB_CHART names the real official chart.
"""

import json
import os
import re

import pytest
import yaml

from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import CHART, CLUSTER_CHART, OFFICIAL_CHART
from tests.support.pages.blocks import block_of
from tests.support.pages.markdown import code, rows, text_below
from tests.support.pages.shell import Shell

GUIDE = ROOT / "docs" / "how-to" / "migrate.md"
VALUES = text_below(GUIDE.read_text(), "the-official-charts-values")
TABLE = rows(VALUES, "| official value |")


def list_after(words):
    """Returns the values that the guide lists between these words and the end of their sentence."""
    return code(re.split(r"\.\s", " ".join(VALUES.split()).split(words)[1])[0])


SAME_NAMES = list_after("the same names")
OFFICIAL_VALUES = [key for theirs, _ in TABLE for key in code(theirs)]
OFFICIAL_VALUES += SAME_NAMES + list_after("no counterpart")


def is_our_value(key):
    """Whether our schema accepts a key such as ``storage.size``."""
    chart = CHART if key.startswith("couchdiscover.") else CLUSTER_CHART
    schema = json.loads((chart / "values.schema.json").read_text())
    for name in key.removeprefix("couchdiscover.").split("."):
        patterns = schema.get("patternProperties", {}).items()
        matching = [inner for pattern, inner in patterns if re.search(pattern, name)]
        if name in schema.get("properties", {}):
            schema = schema["properties"][name]
        elif matching:
            schema = matching[0]
        elif name in schema.get("propertyNames", {}).get("enum", [name]):
            schema = schema.get("additionalProperties", False)
        else:
            return False
        if schema is False:
            return False
    return True


def test_the_guide_names_only_values_of_our_schema():
    assert not any(map(is_our_value, ["clusterSize", "storage.class", "secretKeys.login"]))
    ours = SAME_NAMES + [key for _, ours in TABLE for key in code(ours)]
    assert [key for key in ours if not is_our_value(key)] == []


def leaves(values, prefix=""):
    """Yields the dotted keys of all values that contain no further keys."""
    for name, value in values.items():
        if value and isinstance(value, dict):
            yield from leaves(value, f"{prefix}{name}.")
        else:
            yield prefix + name


@pytest.mark.skipif(not os.getenv("E2E_COUCHDB_CHART"), reason="needs the real official chart")
def test_the_guide_has_exactly_the_values_of_the_official_chart():
    """Commented values are found in the templates. A listed value also stands for its subkeys."""
    official = set(leaves(yaml.safe_load((OFFICIAL_CHART / "values.yaml").read_text())))
    for template in (OFFICIAL_CHART / "templates").iterdir():
        official |= set(re.findall(r"\.Values\.([\w.]+)", template.read_text()))
    pairs = [(a, b) for a in OFFICIAL_VALUES for b in official if f"{b}.".startswith(f"{a}.")]
    groups = {key.rpartition(".")[0] for key in OFFICIAL_VALUES}
    assert official - groups - {theirs for _, theirs in pairs} == set()
    assert {listed for listed, _ in pairs} == set(OFFICIAL_VALUES)


KUBECTL = """
kubectl() {
  case "$*" in
    *"$FAILING"*) return 1;;
    *volumeClaimTemplates*) echo "$VOLUMES";;
    "get statefulset"*) echo "$STATEFULSET";;
    "get secret own"*) echo '{"kind": "Secret"}';;
    create*) grep Secret;;
  esac
}
helm() { echo "helm $*"; }
"""


def statefulset_with(**source):
    """Returns a StatefulSet whose pods get their password from this source."""
    container = {"env": [{"name": "COUCHDB_PASSWORD", **source}]}
    return json.dumps({"spec": {"template": {"spec": {"containers": [container]}}}})


SAFE = {
    "VOLUMES": "database-storage Retain",
    "STATEFULSET": statefulset_with(valueFrom={"secretKeyRef": {"name": "own"}}),
    "FAILING": "no command",
}


@pytest.mark.parametrize(
    "danger",
    [
        pytest.param({}, id="none"),
        pytest.param({"VOLUMES": " Retain"}, id="no volumes, or existingClaims"),
        pytest.param({"VOLUMES": "database-storage Delete"}, id="Kubernetes would delete the PVCs"),
        pytest.param({"FAILING": "get statefulset"}, id="the StatefulSet is unreadable"),
        pytest.param({"STATEFULSET": statefulset_with(value="x")}, id="the pods name no Secret"),
        pytest.param({"FAILING": "get secret own"}, id="the Secret is unreadable"),
        pytest.param({"FAILING": "create"}, id="the copy is refused"),
    ],
)
@pytest.mark.usefixtures("each_shell")
def test_a_release_is_uninstalled_only_if_its_data_and_secret_stay(danger, tmp_path):
    blocks = block_of(GUIDE, "volumes=") + block_of(GUIDE, "if [")
    pasted = Shell(tmp_path, prelude=KUBECTL).paste(blocks, **SAFE | danger)
    assert ("helm uninstall" in pasted.out) is not bool(danger)
    assert "VOLUMES" not in danger or "Nothing was uninstalled, because" in pasted.out
