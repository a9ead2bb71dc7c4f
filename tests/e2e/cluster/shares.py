"""Gives all containers of the cluster from packages the same share of the processors.

Each Kubernetes node believes that it has the whole machine. When that is busy, Linux shares it by
the pods' requests, so a CouchDB that requests 20m would not run for seconds, and its clients would
time out. Limits still apply. node.sh starts this, and it runs until the cluster ends.
"""

import os
import time
from contextlib import suppress
from pathlib import Path

ONE_THREAD = 1024
"""The weight of an ordinary thread, such as one of the kubelet's."""


def equalize(cgroup: Path) -> int:
    """Weights each cgroup below this one by its number of containers, and returns the total."""
    total = 0
    with suppress(OSError):  # a pod has just ended
        for child in [Path(entry) for entry in os.scandir(cgroup) if entry.is_dir()]:
            weight = equalize(child) or ONE_THREAD
            (child / "cpu.shares").write_text(str(weight))
            total += weight
    return total


if __name__ == "__main__":
    while True:
        equalize(Path("/sys/fs/cgroup/cpu"))
        time.sleep(1)
