"""Every option that a message names must exist where the reader is going to use it.

That is the command that the message recommends or, if it recommends none, each command that can
show the message. The messages are read from the source code, so the rare ones are covered, too.
"""

import ast
import re

from typer.core import TyperGroup

from couchdiscover.cli.main import program
from couchdiscover.diagnose.problems import PROBLEMS, Effect
from couchdiscover.settings import CommandName
from tests.support.manifests.examples import ROOT

PACKAGE = ROOT / "couchdiscover"
VOLUME = program().commands["volume"]
assert isinstance(VOLUME, TyperGroup)
COMMANDS = {f"volume_{name}": command for name, command in VOLUME.commands.items()}
COMMANDS |= {name: command for name, command in program().commands.items() if name != "volume"}
OPTIONS = {
    name: {
        "--help",
        *(flag for each in command.params for flag in (*each.opts, *each.secondary_opts)),
    }
    for name, command in COMMANDS.items()
}
"""The options by command. "volume_list" stands for ``volume list``."""
OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
COMMAND = re.compile(rf"`(?:couchdiscover )?({'|'.join(OPTIONS).replace('_', ' ')})\b[^`]*")
OF_OTHER_TOOLS = {"--address", "--cascade", "--from", "--no-hooks", "--reuse-values", "--strategy"}

WITHOUT_MESSAGES = {"cli/options.py", "cli/help.py"}
"""These modules define the options and their help."""

ALL = " ".join(name.replace(" ", "_") for name in CommandName)
CHANGING = "volume_replace volume_prune volume_attach volume_restore"
COMMANDS_BY_PLACE = {
    "": ALL,
    "cli/app.py:_general": "",
    "cli/app.py:app": "",
    "cli/app.py:check": "check",
    "cli/app.py:drain": "drain",
    "cli/app.py:scale": "scale",
    "cli/app.py:volume_prune": "volume_prune",
    "cli/demo.py": "demo",
    "cli/main.py:_PROGRAM_OPTIONS": "",
    "cli/parsers.py:former_names": "adopt",
    "commands/adopt/": "adopt",
    "commands/check/": "check rebalance drain scale",
    "commands/move/": "rebalance drain scale",
    "commands/move/apply/file_copy.py:_TARGET": "",  # a shell script
    "commands/move/goals.py:chosen_pods": "drain",  # the other commands choose only existing pods
    "commands/run/empty_nodes.py": "run plan",
    "commands/run/readiness.py": "run plan",
    "commands/scale/": "scale",
    "commands/volume/": CHANGING,
    "commands/volume/nodes.py:_Doubt": "volume_replace volume_attach",
    "commands/volume/plan/replace.py:replaced_templates": "volume_replace volume_restore",
    "diagnose/finders/copies.py:how_to_complete": "run",  # a part of `run --all-copies`
}
"""The commands that can show the messages of a folder, a module or one of its definitions. The
longest match wins, and no command means that the texts there are not messages."""

ONLY_IF_GIVEN = {
    "--ensure-db names it": "--ensure-db",
    "created the databases of --ensure-db": "--ensure-db",
    "`--cluster-state existing` does not allow": "--cluster-state",
    "Invalid --sync-settings-from": "--sync-settings-from",
    "Invalid --scope pod": "--scope",
    "--no-wait-for-copies is set": "--no-wait-for-copies",
}
"""Messages with these words appear only if the user has set the option, so the command has it."""

COMMANDS_BY_ROLE = {
    "run": "run plan scale",
    "pod": "run plan",
    "check": "check",
    "wait": "check rebalance drain scale",
    "adopt": "adopt",
}


def texts_in(node):
    """Yields all strings but docstrings. An f-string is one text, with {} for its values."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            yield "".join(str(p.value) if isinstance(p, ast.Constant) else "{}" for p in parts)
            for part in parts:
                if isinstance(part, ast.FormattedValue):
                    yield from texts_in(part)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from texts_in(child)


def messages_in(path):
    """Yields each text of a module with its place, such as ``cli/app.py:check``."""
    source = path.read_text()
    for node in ast.parse(source).body if OPTION.search(source) else ():
        name = ast.unparse(node.targets[0]) if isinstance(node, ast.Assign) else ""
        place = f"{path.relative_to(PACKAGE)}:{getattr(node, 'name', name)}"
        yield from ((place, text) for text in texts_in(node))


def commands_that_show(place, text):
    for words, option in ONLY_IF_GIVEN.items():
        if words in text:
            return {command for command in OPTIONS if option in OPTIONS[command]}
    if rows := [row for row in PROBLEMS if row.text == text]:
        return {
            command
            for row in rows
            for role, commands in COMMANDS_BY_ROLE.items()
            if getattr(row.effects, role) is not Effect.NOTHING
            for command in commands.split()
        }
    return set(COMMANDS_BY_PLACE[max(filter(place.startswith, COMMANDS_BY_PLACE), key=len)].split())


def missing_options(text, shown_by):
    """Returns for example "adopt --allow-one-copy". An option belongs to the last command that the
    text names before it."""
    missing = set[str]()
    for option in OPTION.finditer(text):
        recommended = [
            found[1].replace(" ", "_") for found in COMMAND.finditer(text[: option.start()])
        ]
        for command in recommended[-1:] or shown_by:
            if option[0] not in OPTIONS[command] | OF_OTHER_TOOLS:
                missing.add(f"{command} {option[0]}")
    return missing


def test_every_option_in_a_message_exists():
    paths = set(PACKAGE.rglob("*.py")) - {PACKAGE / name for name in WITHOUT_MESSAGES}
    messages = [found for path in paths for found in messages_in(path) if OPTION.search(found[1])]
    assert len(messages) > 50, "the search must find the messages"
    assert missing_options("Use --wait.", {"run", "check"}) == {"run --wait"}, "a planted fault"
    faults = [
        f"{place}: {text!r} needs {sorted(missing)}"
        for place, text in sorted(messages)
        if (missing := missing_options(text, commands_that_show(place, text)))
    ]
    assert not faults, "\n".join(faults)
