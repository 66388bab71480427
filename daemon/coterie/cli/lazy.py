"""A click group that imports a command only when it is asked for: start-up time is what users feel first."""

import importlib
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

Commands = Mapping[str, tuple[str, str]]
"""Name -> ("module:attribute", one line of help)."""


class LazyGroup(click.Group):
    """A group of commands that `where` lists under headings, in the order in which a newcomer needs them."""

    def __init__(
        self, *args: Any, where: Mapping[str, Commands], synonyms: Mapping[str, str] | None = None, **kwargs: Any
    ) -> None:
        """`synonyms` maps names that are not commands of this group to the command to suggest instead."""
        super().__init__(*args, **kwargs)
        self.synonyms = synonyms or {}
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

        if name in self.synonyms:
            return f"; did you mean {self.synonyms[name]!r}?"
        near = difflib.get_close_matches(name, [name for name, _ in self.lines()], n=1)
        if near:
            return f"; did you mean {near[0]!r}?"
        for group in self.where:
            below = self.get_command(ctx, group)
            if isinstance(below, click.Group) and name in below.list_commands(ctx):
                return f"; did you mean '{group} {name}'?"
        return ""


class CommandGroup(click.Group):
    """A group that lists its commands with their whole first sentence, where click would cut it."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands in the order of their names."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, _sentence(command.help or "")) for name, command in self.commands.items()])


def _sentence(text: str) -> str:
    return " ".join(text.split("\n\n", 1)[0].split()).partition(". ")[0].rstrip(".") + "."
