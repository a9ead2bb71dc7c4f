"""Guards against ``FIXED_BY_RUN`` drifting from the problems whose messages advise ``run``.

The charts' Jobs depend on that set, because for these problems they explain how to start ``run``.
"""

from couchdiscover.diagnose.keys import FIXED_BY_RUN, ProblemKey
from couchdiscover.diagnose.problems import PROBLEMS


def test_the_problems_that_advise_run_are_known():
    advising = {row.key for row in PROBLEMS if "`couchdiscover run`" in row.text}
    assert advising | {ProblemKey.COPIES_INCOMPLETE} == FIXED_BY_RUN  # there, it is in `fix`
