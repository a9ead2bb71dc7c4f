"""Provides two levels of help: ``-h`` fits on one screen, while ``--help`` lists every option.

typer treats both flags alike, and its full help is too long for a quick look. So these subclasses
note which flag was used, and format the short help themselves.

Contexts and formatters are typed as ``Any``, because some versions of typer bundle their own copy
of click, with different classes.
"""

from collections.abc import Sequence
from typing import Any

from typer.core import TyperCommand, TyperGroup, TyperOption

from couchdiscover.cli.options import PREFIX, variable_of

NAMING_RULE = (
    f"Variables: you can set an option in the environment, as `{PREFIX}` plus its name in "
    f"capitals, with `_` for `-`. For example, `{PREFIX}LOG_LEVEL` sets `--log-level`."
)

_IS_SHORT = "couchdiscover.is_short_help"
"""The key in the context's ``meta`` under which we note that the short help is wanted, because
click does not say whether ``-h`` or ``--help`` was used."""


class Command(TyperCommand):
    """A subcommand, whose ``-h`` shows only the usual options: those without a help panel."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Notes which help is wanted, and parses the arguments."""
        ctx.meta[_IS_SHORT] = "--help" not in args
        return super().parse_args(ctx, args)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Writes the short help for ``-h``, or typer's full help for ``--help``."""
        options = [option for option in self.params if isinstance(option, TyperOption)]
        if ctx.meta.get(_IS_SHORT):
            rows = [_option_row(option, ctx) for option in options if not option.rich_help_panel]
            _write_short_help(self, ctx, formatter, "Usual options", rows)
            return
        # The epilog explains the variables, so hide them in the rows. We do that here instead of in
        # the options' definitions, so that the error for an invalid value still names the variable.
        for option in options:
            option.show_envvar = False
            if isinstance(option.show_default, str):  # typer would write [default: (5m)]
                option.help = f"{(option.help or '').rstrip('.')}. Default: {option.show_default}"
                option.show_default = False
        if any(option.envvar for option in options):
            self.epilog = f"{_describe_variables(options)}\n\n{self.epilog or ''}"
        super().format_help(ctx, formatter)


class Program(TyperGroup):
    """The top-level command or ``volume``, whose ``-h`` lists the subcommands."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Notes which help is wanted, and parses the arguments."""
        ctx.meta[_IS_SHORT] = "--help" not in args
        return super().parse_args(ctx, args)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Writes the list of commands for ``-h``, or typer's full help for ``--help``."""
        if not ctx.meta.get(_IS_SHORT):
            super().format_help(ctx, formatter)
            return
        rows = [(name, _summary(command.help)) for name, command in self.commands.items()]
        title = "Commands" if ctx.parent else "Commands (the default is `run`)"
        _write_short_help(self, ctx, formatter, title, rows)
        formatter.write_text(f"Run `{ctx.command_path} COMMAND -h` for the options of a command.")


def _write_short_help(
    command: Command | Program, ctx: Any, formatter: Any, title: str, rows: Sequence[Sequence[str]]
) -> None:
    """Writes the short help, without typer's frames, which would crowd out several options."""
    command.format_usage(ctx, formatter)
    formatter.write_paragraph()
    formatter.write_text(_summary(command.help))
    with formatter.section(title):
        formatter.write_dl(rows, col_max=22)
    formatter.write_paragraph()
    formatter.write_text(f"Run `{ctx.command_path} --help` for all options and details.")


def _summary(text: str | None) -> str:
    return (text or "").partition("\n\n")[0]


def _option_row(option: TyperOption, ctx: Any) -> tuple[str, str]:
    names, _ = option.get_help_record(ctx) or ("", "")
    return names, option.help or ""


def _describe_variables(options: Sequence[TyperOption]) -> str:
    """Explains how environment variables are named, and which of these options are exceptions."""
    variables = {option.opts[0]: option.envvar for option in options}
    irregular = [
        f"`{variable}` sets `{name}`"
        for name, variable in variables.items()
        if variable and variable != variable_of(name)
    ]
    missing = [f"`{name}`" for name, variable in variables.items() if not variable]
    text = f"{NAMING_RULE} Exceptions: {', '.join(irregular)}."
    return f"{text} Without a variable: {', '.join(missing)}." if missing else text
