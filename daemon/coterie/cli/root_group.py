"""The top-level command group, which also accepts command aliases."""

from collections.abc import Iterable, Mapping
from typing import Any

import click

from coterie.cli.lazy import LazyGroup
from coterie_protocols.errors import UserError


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
