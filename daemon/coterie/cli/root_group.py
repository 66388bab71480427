"""The top-level command group, which also accepts command aliases."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from coterie.cli.lazy import LazyGroup
from coterie_protocols.errors import UserError

EVERYDAY: Final = ("run", "submit", "watch", "list", "logs", "rerun", "dashboard", "status", "repository", "up")
"""The commands and aliases that the help lists first."""
RARE: Final = ("blob", "bootstrap", "p2p", "p2p-workflow", "store")
"""The commands that the help lists last, by name only."""


class RootGroup(LazyGroup):
    """The root command group. It also accepts the shortcuts listed in the help, and other tools' command names."""

    def __init__(self, *args: Any, shortcuts: Mapping[str, str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.shortcuts = shortcuts

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command or an alias. An alias's usage and examples show the name that was typed."""
        if not args or args[0] in self.entries or args[0].startswith("-"):
            return super().resolve_command(ctx, args)
        if args[0] in ("help", "version"):
            return self.resolve_command(ctx, [*args[1:], f"--{args[0]}"])
        from coterie.cli.command_aliases import resolve_alias  # Needed only for unknown commands.

        alias = resolve_alias(args)
        if alias.advice and not ctx.resilient_parsing:
            raise UserError(f"unknown command {alias.typed!r}", alias.advice)
        if not alias.command:
            return super().resolve_command(ctx, args)
        return alias.typed, self._copy_as_alias(ctx, alias.command, alias.typed), list(alias.arguments)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. If `workflow` was omitted on the command line, omit it from error hints too."""
        try:
            return super().invoke(ctx)
        except UserError as error:
            if ctx.invoked_subcommand != "workflow":
                error.hint = error.hint.replace("coterie workflow ", "coterie ")
            raise

    def _copy_as_alias(self, ctx: click.Context, path: Iterable[str], typed: str) -> click.Command:
        command: click.Command | None = self
        for name in path:
            assert isinstance(command, click.Group)
            command = command.get_command(ctx, name)
        assert command is not None
        from copy import copy  # Not needed by most commands.

        renamed = copy(command)
        renamed.epilog = (command.epilog or "").replace(f"coterie {' '.join(path)}", f"coterie {typed}")
        return renamed

    def list_summaries(self) -> Iterable[tuple[str, str]]:
        """Return the summaries of the commands and the shortcuts."""
        from coterie.cli.command_aliases import ALIASES
        from coterie.cli.workflow.group import COMMANDS

        summaries = dict(super().list_summaries())
        summaries |= {
            f"workflow {name}": line for commands in COMMANDS.values() for name, (_, line) in commands.items()
        }
        words = [word for words in self.shortcuts for word in words.split(", ")]
        words += [word for word in EVERYDAY if word not in self.entries and word not in words]
        return [*super().list_summaries(), *((word, summaries[ALIASES[word]]) for word in words)]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the everyday commands, the others by topic, the shortcuts, and the rare commands."""
        summaries = dict(self.list_summaries())
        others = {
            heading: names
            for heading, commands in self.sections.items()
            if (names := [name for name in commands if name not in EVERYDAY + RARE])
        }
        width = max(len(name) for name in self.entries if name not in RARE)
        for heading, listed in {"Everyday commands": EVERYDAY, **others}.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in listed])
        with formatter.section("Shortcuts"):
            formatter.write_dl(list(self.shortcuts.items()), col_max=max(map(len, self.shortcuts)))
        with formatter.section("Rarely needed"):
            formatter.write_dl([(name, summaries[name]) for name in RARE])
