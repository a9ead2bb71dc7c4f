"""The setups around ``charts/couchdb-cluster`` that both the rendered and the real tests use."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

import yaml

from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import CLUSTER_CHART, to_install

HELM_GUIDE = ROOT / "docs" / "how-to" / "helm.md"
SCALING_GUIDE = ROOT / "docs" / "how-to" / "moving-data.md"


def parent_chart(folder: Path, *aliases: str) -> Path:
    """Creates a chart that includes ours once for each alias, or without an alias for ""."""
    chart, ours = folder / "shop", to_install(CLUSTER_CHART)
    (chart / "charts").mkdir(parents=True)
    (chart / "templates").mkdir()
    copy = shutil.copytree if ours.is_dir() else shutil.copy
    copy(ours, chart / "charts" / ours.name)
    dependency = {"name": CLUSTER_CHART.name, "version": ">= 0.0.0-0"}
    dependencies = [dependency | ({"alias": alias} if alias else {}) for alias in aliases]
    content = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (chart / "Chart.yaml").write_text(yaml.safe_dump(content))
    return chart


def values_on(page: Path, word: str) -> Any:
    """Returns the values in the page's only YAML block that contains this word."""
    blocks = re.findall(r"```yaml\n(.*?)```", page.read_text(), re.DOTALL)
    (block,) = (block for block in blocks if word in block)
    return yaml.safe_load(block)


def values_file(folder: Path, values: object) -> str:
    """Writes values to a file, and returns Helm's option for it."""
    path = folder / "values.json"  # PyYAML would write a bare n, which Helm reads as false
    path.write_text(json.dumps(values))
    return f"--values={path}"
