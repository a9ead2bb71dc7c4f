"""Reads recorded answers of a real Kubernetes API server."""

import json
from pathlib import Path
from typing import Any

RECORDED = Path(__file__).parents[2] / "recorded" / "k8s-1.36.2"


def recorded(name: str) -> Any:
    """Returns a recorded answer."""
    return json.loads((RECORDED / f"{name}.json").read_text())
