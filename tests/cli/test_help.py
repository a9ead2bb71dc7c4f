"""Guards against help texts that are too long or garbled.

``-h`` must fit on one screen and show the command's usual options, while ``--help`` must show
everything without truncating a name.
"""

import pytest

from couchdiscover.cli.main import program
from tests.support.running.runs import fork_server

COMMANDS = ["", *program().commands]


def help_of(words):
    ended = fork_server()(*words.split(), environment={"COLUMNS": "80"})
    ended.expect(0)
    return ended.out


@pytest.mark.parametrize("command", COMMANDS)
def test_the_short_help_fits_one_screen_and_the_long_one_is_not_garbled(command):
    text = help_of(f"{command} -h")
    assert len(text.splitlines()) <= 24
    assert max(map(len, text.splitlines())) <= 80
    assert f"{command} --help` for all options" in text
    text = help_of(f"{command} --help")
    assert text.lstrip().startswith("Usage: couchdiscover")
    assert "…" not in text
    assert "[default:(" not in "".join(text.replace("│", "").split())


def test_the_short_help_has_the_usual_options_of_its_command():
    text = help_of("drain -h")
    assert all(option in text for option in ("--statefulset", "--replicas", "--dry-run"))
    assert not any(option in text for option in ("--allow-one-copy", "--kubeconfig"))
