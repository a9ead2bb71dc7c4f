"""Pastes commands into an interactive bash or zsh. Every test of a page's block goes through here.

A script does not behave like a reader's terminal. An interactive shell goes on with the next line
after a failure, even after ``${UNSET:?}``, and expands ``!``. An interactive zsh, which is the
default on macOS, also treats ``#`` as an ordinary word. So the shell is started with ``-i``, and
reads the commands from its standard input, line by line.
"""

import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

CHOICE = "TEST_SHELL"
"""The environment variable that chooses the shell. The fixture ``each_shell`` sets it."""

SHELLS = {
    "bash": ["--norc", "--noediting"],
    "zsh": ["--no-rcs", "--no-zle", "--no-prompt-cr", "--no-prompt-sp"],
}
"""The options that turn off the user's settings and the line editor."""

SECONDS = 1800
"""The time limit of one paste. It also ends a shell in a thread, which pytest's limit would not."""

BEGIN = r"""
unset HISTFILE
PS1= PS2= _failed=0
if [ -n "$ZSH_VERSION" ]; then
  _names() { print -l ${(k)parameters}; }
  trap '(($#funcstack)) || _failed=1' ERR # like bash, ignore failures inside of functions
else
  _names() { compgen -v; }
  trap '_failed=1' ERR
  PROMPT_COMMAND=precmd
fi
precmd() { [ $? = 0 ] || _failed=1; } # ERR misses a chain of && that has stopped early
_names >"$_files/names"
_call() {
  local code output
  { printf '%q ' "$@"; echo; } >&"$_calls"
  read -r code output <&"$_calls"
  [ -z "$output" ] || printf '%s\n' "$output"
  return "$code"
}
_end() {
  local _name
  for _name in $(_names | grep -vxFf "$_files/names" | grep -E '^([a-z]|FROM$|TO$)'); do
    typeset -p "$_name"
  done >"$_files/state"
  typeset -f >>"$_files/state"
  echo "$_failed" >"$_files/code"
}
"""
"""Notes whether any line fails, and defines ``_end``, which saves what the next paste needs."""

StandIn = Callable[[list[str]], tuple[int, str]]
"""Takes a program's arguments, and returns its exit code and at most one line of output."""


def find_shell(name: str) -> str:
    """Returns a shell's path. If it is not installed, the test is skipped, or fails in CI."""
    path = shutil.which(name)
    if not path:
        assert not os.getenv("CI"), f"{name} is not installed. Run .ci/install-zsh"
        pytest.skip(f"{name} is not installed")
    return path


@dataclass
class Pasted:
    """What has happened to pasted commands."""

    commands: str
    code: int
    """1 if any line has failed, and otherwise 0."""
    out: str
    err: str

    def check(self) -> str:
        """Returns the output. Raises CalledProcessError if any line has failed."""
        if self.code:
            raise subprocess.CalledProcessError(self.code, self.commands, self.out, self.err)
        return self.out


@dataclass
class Shell:
    """A reader's shell, which keeps its functions and lower-case variables between pastes.

    It also keeps FROM and TO. Other variables in capitals are the test's to set. Each paste has its
    own process, so a block must stop its background jobs itself.
    """

    folder: Path
    """The current folder."""
    variables: dict[str, str] = field(default_factory=lambda: {"PATH": os.environ["PATH"]})
    """The whole environment."""
    prelude: str = ""
    """Commands that run before each paste, such as definitions of functions. In both shells."""
    stand_ins: Mapping[str, StandIn] = field(default_factory=dict)
    """The programs that the test's own process plays, so that they can change a sandbox."""
    merges_errors: bool = False
    """Whether ``out`` includes the errors, as a screen does."""
    _state: str = field(default="", init=False, repr=False)

    def paste(self, commands: str, **variables: str) -> Pasted:
        """Runs all lines, even after one has failed. ``variables`` apply only to this paste."""
        ours, theirs = socket.socketpair()
        ours.settimeout(SECONDS)
        with TemporaryDirectory() as folder, ours, theirs:
            files = Path(folder)
            (files / "begin").write_text(self._beginning(files, theirs.fileno()))
            (files / "input").write_text(f". '{files}/begin'\n{commands}\n_end; exec true\n")
            (files / "err").touch()
            with self._running(files, theirs, variables) as process:
                theirs.close()
                if self.stand_ins:
                    self._answer_calls(ours)
                process.wait(SECONDS)
            out, err = (files / "out").read_text(), (files / "err").read_text()
            sys.stderr.write(err)  # pytest shows it after a failure
            assert (files / "code").exists(), f"The shell has not reached the end:\n{out}"
            self._state = (files / "state").read_text()
            has_failed = (files / "code").read_text() != "0\n"
            has_dropped_a_line = ": event not found" in out + err  # bash sets no exit code for it
            return Pasted(commands, int(has_failed or has_dropped_a_line), out, err)

    def _beginning(self, files: Path, calls: int) -> str:
        errors = "&1" if self.merges_errors else '>"$_files/err"'
        functions = [f'{name}() {{ _call {name} "$@"; }}' for name in self.stand_ins]
        start = f"_files='{files}' _calls={calls}; exec 2>{errors}"
        return "\n".join([start, BEGIN, self._state, *functions, self.prelude, ""])

    @contextmanager
    def _running(
        self, files: Path, calls: socket.socket, variables: dict[str, str]
    ) -> Iterator[subprocess.Popen[bytes]]:
        name = os.getenv(CHOICE) or "bash"
        with (files / "input").open() as stdin, (files / "out").open("a") as stdout:
            process = subprocess.Popen(
                [find_shell(name), *SHELLS[name], "-i"],
                cwd=self.folder,
                env=self.variables | variables,
                stdin=stdin,
                stdout=stdout,
                stderr=subprocess.DEVNULL,  # the first prompt, and complaints about the terminal
                pass_fds=[calls.fileno()],
                start_new_session=True,  # or the shell would take over the developer's terminal
            )
        try:
            yield process
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def _answer_calls(self, connection: socket.socket) -> None:
        with connection.makefile() as calls:
            for program, *words in map(shlex.split, calls):
                code, output = self.stand_ins[program](words)
                connection.sendall(f"{code} {output}\n".encode())
