"""Shows that the tests' shell behaves like the terminal into which a reader pastes a block."""

import os
from pathlib import Path

import pytest

from tests.support.pages.shell import CHOICE, Shell

pytestmark = pytest.mark.usefixtures("each_shell")


@pytest.mark.parametrize(
    "line",
    [
        pytest.param("false; true", id="a command"),
        pytest.param("false && true", id="a chain"),
        pytest.param(': "${UNSET:?}"', id="a missing variable"),
        pytest.param('echo "a!b"', id="history expansion"),
    ],
)
def test_a_failed_line_is_noticed_and_the_next_line_runs(tmp_path: Path, line: str) -> None:
    pasted = Shell(tmp_path).paste(f"{line}\necho next")
    assert (pasted.code, pasted.out) == (1, "next\n")


def test_a_handled_failure_is_no_failure(tmp_path):
    assert Shell(tmp_path).paste("f() { false; true; }\nf\nfalse || true").code == 0


def test_zsh_differs_from_bash_as_it_does_in_a_terminal(tmp_path):
    commands = "echo a # b\necho 'c\\td'\nwords='e f'; printf '<%s>' $words"
    expected = {"bash": "a\nc\\td\n<e><f>", "zsh": "a # b\nc\td\n<e f>"}
    assert Shell(tmp_path).paste(commands).check() == expected[os.environ[CHOICE]]


def test_the_next_paste_has_the_variables_and_functions(tmp_path):
    shell = Shell(tmp_path, merges_errors=True)
    assert shell.paste("name='a b'; greet() { echo \"hello $name\" >&2; }; false").code == 1
    for _ in range(2):
        assert shell.paste("greet").check() == "hello a b\n"


def test_a_stand_in_gets_the_arguments_and_decides_the_result(tmp_path):
    shell = Shell(tmp_path, stand_ins={"kubectl": lambda words: (3, "|".join(words))})
    assert shell.paste("kubectl get 'a b' || echo $?").check() == "get|a b\n3\n"


def test_a_block_must_not_close_the_terminal(tmp_path):
    with pytest.raises(AssertionError, match="has not reached the end"):
        Shell(tmp_path).paste("exit")
