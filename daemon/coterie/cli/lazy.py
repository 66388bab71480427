"""A click group that imports a command only when it is asked for: start-up time is what users feel first."""

import importlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import click

from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

Commands = Mapping[str, tuple[str, str]]
"""Name -> ("module:attribute", one line of help)."""


class LazyGroup(click.Group):
    """A group of commands that `where` lists under headings, in the order in which a newcomer needs them."""

    def __init__(self, *args: Any, where: Mapping[str, Commands], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.sections = where
        self.where: Commands = {name: found for commands in where.values() for name, found in commands.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The commands in the order of the help."""
        return list(self.where)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Imports the command; None where there is none of that name."""
        if cmd_name not in self.where:
            return None
        module, _, attribute = self.where[cmd_name][0].partition(":")
        command: click.Command = getattr(importlib.import_module(module), attribute)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Names the nearest command where none fits."""
        if args and args[0] not in self.where and not args[0].startswith("-") and not ctx.resilient_parsing:
            raise click.UsageError(f"no command {args[0]!r}{self._meant(ctx, args[0])}", ctx)
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        """The commands that begin so, without importing them, and options."""
        from click.shell_completion import CompletionItem

        found = [CompletionItem(name, help=line) for name, line in self.lines() if name.startswith(incomplete)]
        return found + click.Command.shell_complete(self, ctx, incomplete)

    def lines(self) -> Iterable[tuple[str, str]]:
        """Every command and what it does."""
        return [(name, line) for name, (_, line) in self.where.items()]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands without importing them."""
        width = max(map(len, self.where))
        for heading, commands in self.sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), help_) for name, (_, help_) in commands.items()])

    def _meant(self, ctx: click.Context, name: str) -> str:
        import difflib  # only on this path: it costs a few milliseconds

        from coterie.cli.command_aliases import ALIASES

        group, _, command = ALIASES.get(name, "").partition(" ")
        if command in self.where and group == ctx.info_name:
            return f"; did you mean {command!r}?"
        near = difflib.get_close_matches(name, [name for name, _ in self.lines()], n=1)
        if near:
            return f"; did you mean {near[0]!r}?"
        for group in self.where:
            below = self.get_command(ctx, group)
            if isinstance(below, click.Group) and name in below.list_commands(ctx):
                return f"; did you mean '{group} {name}'?"
        return ""


class RootGroup(LazyGroup):
    """The group of all commands. It also takes the words in `short`, which the help lists, and those of other tools."""

    def __init__(self, *args: Any, short: Mapping[str, str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.short = short

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Finds the command that was meant; its usage and examples show the words that were typed."""
        if not args or args[0] in self.where or args[0].startswith("-"):
            return super().resolve_command(ctx, args)
        if args[0] in ("help", "version"):
            return self.resolve_command(ctx, [*args[1:], f"--{args[0]}"])
        from coterie.cli.command_aliases import meant_command  # most people type what there is

        meant = meant_command(args)
        if meant.advice and not ctx.resilient_parsing:
            raise UserError(f"no command {meant.typed!r}", meant.advice)
        if not meant.command:
            return super().resolve_command(ctx, args)
        return meant.typed, self._renamed(ctx, meant.command, meant.typed), list(meant.rest)

    def invoke(self, ctx: click.Context) -> Any:
        """Runs the command; the hints of its errors have no word more than what was typed."""
        try:
            return super().invoke(ctx)
        except UserError as error:
            if ctx.invoked_subcommand != "workflow":
                error.hint = error.hint.replace("coterie workflow ", "coterie ")
            raise

    def _renamed(self, ctx: click.Context, path: Iterable[str], typed: str) -> click.Command:
        command: click.Command | None = self
        for name in path:
            assert isinstance(command, click.Group)
            command = command.get_command(ctx, name)
        assert command is not None
        from copy import copy  # most commands start without it

        renamed = copy(command)
        renamed.epilog = (command.epilog or "").replace(f"coterie {' '.join(path)}", f"coterie {typed}")
        return renamed

    def lines(self) -> Iterable[tuple[str, str]]:
        """The short words too, each with what its command does."""
        from coterie.cli.command_aliases import ALIASES
        from coterie.cli.workflow.group import COMMANDS

        told = dict(super().lines())
        told |= {f"workflow {name}": line for commands in COMMANDS.values() for name, (_, line) in commands.items()}
        words = [word for words in self.short for word in words.split(", ")]
        return [*super().lines(), *((word, told[ALIASES[word]]) for word in words)]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the short words behind the commands."""
        super().format_commands(ctx, formatter)
        with formatter.section("Short words"):
            formatter.write_dl(list(self.short.items()), col_max=max(map(len, self.short)))


class CommandGroup(click.Group):
    """A group that lists its commands with their whole first sentence, where click would cut it."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands in the order of their names."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, _sentence(command.help or "")) for name, command in self.commands.items()])


def _sentence(text: str) -> str:
    return " ".join(text.split("\n\n", 1)[0].split()).partition(". ")[0].rstrip(".") + "."
