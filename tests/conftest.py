"""Fixtures for simulated nodes. ``support/plugin.py`` has those on which they build."""

from functools import partial

import pytest

from tests.support.plugin import NEWEST, OLDER
from tests.support.running.runs import form_cluster


@pytest.fixture
def sandbox(make_sandbox):
    """Three simulated nodes, of which ``run`` has formed a cluster."""
    return form_cluster(make_sandbox(3))


@pytest.fixture(
    params=[NEWEST, *(pytest.param(version, marks=pytest.mark.slow) for version in OLDER)],
    ids="simulated-{}".format,
)
def simulated_sandbox(request, make_sandbox):
    """Creates sandboxes, once for each simulated version."""
    return partial(make_sandbox, version=request.param)
