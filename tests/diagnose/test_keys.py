"""The Jobs of the charts say how to start ``run`` if a problem advises it."""

from couchdiscover.diagnose.keys import FIXED_BY_RUN, ProblemKey
from couchdiscover.diagnose.problems import PROBLEMS


def test_the_problems_that_advise_run_are_known() -> None:
    advising = {row.key for row in PROBLEMS if "`couchdiscover run`" in row.text}
    assert advising | {ProblemKey.COPIES_INCOMPLETE} == FIXED_BY_RUN  # there, it is in `fix`
