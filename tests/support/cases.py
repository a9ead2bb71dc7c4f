"""Tables of test cases in which each row begins with its name."""

import inspect

import pytest


def cases(*rows):
    """Parametrizes a test. Each row has a case's name, and then the test's last arguments."""

    def parametrize(test):
        names = [*inspect.signature(test).parameters][1 - len(rows[0]) :]
        params = [pytest.param(*values, id=name) for name, *values in rows]
        return pytest.mark.parametrize(names, params)(test)

    return parametrize
