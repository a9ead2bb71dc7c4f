"""Writes the tables in docs/reference/options.md, from the same texts as ``--help``.

``nox -s pages`` updates them. A test checks that they are up to date.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from enum import Enum
from pathlib import Path

import typer.main
from typer.core import TyperGroup, TyperOption

from couchdiscover.cli.app import app

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "options.md"
BLOCK = re.compile(r"(?<=writes these tables. -->\n).*?(?=<!-- End -->)", re.DOTALL)


def draw() -> str:
    """Returns a table for each group of options."""
    program = typer.main.get_command(app)
    assert isinstance(program, TyperGroup)
    commands = {name: command for name, command in program.commands.items() if name != "demo"}
    volume = commands.pop("volume")
    assert isinstance(volume, TyperGroup)
    commands |= {f"volume\N{NO-BREAK SPACE}{name}": each for name, each in volume.commands.items()}
    # Rows are keyed by all their cells, because an option's meaning can differ between commands.
    groups = defaultdict[str, dict[tuple[str, str, str], list[str]]](dict)
    for name, command in commands.items():
        for option in (each for each in command.params if isinstance(each, TyperOption)):
            cells = _usage(option), option.help or "", _default(option)
            groups[option.rich_help_panel or "Usual options"].setdefault(cells, []).append(name)
    text = ""
    for group, rows in groups.items():
        table = [["option", "commands", "meaning", "default"]]
        table += [[row[0], _used_by(names, commands), *row[1:]] for row, names in rows.items()]
        if all(row[1] == "all" for row in table[1:]):
            table = [[usage, *rest] for usage, _, *rest in table]
        head, *lines = (f"| {' | '.join(row)} |\n" for row in table)
        text += f"\n## {group}\n\n"
        text += head + "|---" * len(table[0]) + "|\n" + "".join(lines)
    return f"{text}\n"


def _used_by(names: list[str], commands: Iterable[str]) -> str:
    """Lists the commands that have an option, or those that lack it if they are much fewer."""
    others = [name for name in commands if name not in names]
    if not others:
        return "all"
    return f"all except {', '.join(others)}" if 2 * len(others) < len(names) else ", ".join(names)


def _usage(option: TyperOption) -> str:
    names = ", ".join(f"`{name}`" for name in (*option.opts, *option.secondary_opts))
    choices = ", ".join(f"`{choice}`" for choice in getattr(option.type, "choices", ()))
    return f"{names}: {choices}" if choices else names


def _default(option: TyperOption) -> str:
    if isinstance(option.show_default, str):
        return option.show_default
    if isinstance(option.default, bool):
        return "on" if option.default else "off"
    return f"`{option.default.value}`" if isinstance(option.default, Enum) else ""


def main() -> None:
    """Updates the tables in the page."""
    PAGE.write_text(BLOCK.sub(lambda _: draw(), PAGE.read_text(), count=1))


if __name__ == "__main__":
    main()
