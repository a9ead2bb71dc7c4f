"""A helper that silently does nothing would let the tests that use it pass without their load."""

import pytest

from tests.support.running.runs import form_cluster
from tests.support.setups.refills import writing_to


def test_the_writer_fails_if_none_of_its_writes_succeeds(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    with pytest.raises(AssertionError, match="no write"), writing_to(sandbox, ["missing"]):
        pass
