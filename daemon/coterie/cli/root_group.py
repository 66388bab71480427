"""The top-level command group, which also accepts command aliases."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from coterie.cli.lazy import LazyGroup
from coterie.cli.local_commands import check_command
from coterie_protocols.errors import UserError

FIRST_STEPS: Final = {
    "coterie up -d": "Create a coterie on this machine.",
    "coterie peer add HOST...": "Add other machines, over SSH.",
    "coterie exec --each FILE -- CMD": "Run CMD for each line, on all machines.",
    "coterie run ci.yml": "Run a GitHub Actions workflow here.",
    "coterie repository add": "In a clone: run it on every push.",
}
EVERYDAY: Final = {
    "Start work": ("exec", "run", "submit", "repository", "secret"),
    "Follow runs": ("list", "watch", "logs", "explain", "cancel", "rerun", "dashboard"),
    "Machines": ("up", "status", "peer", "config", "doctor", "testnet"),
}
"""The commands and aliases that the short help lists."""
_LISTS_ALL: Final = "coterie.lists_all"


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
            if args and not ctx.resilient_parsing:
                check_command(ctx, args)
            return super().resolve_command(ctx, args)
        if args in (["help", "--all"], ["help", "-a"]):
            ctx.meta[_LISTS_ALL] = True
            return self.resolve_command(ctx, ["--help"])
        if args[0] in ("help", "version"):
            return self.resolve_command(ctx, [*args[1:], f"--{args[0]}"])
        from coterie.cli.command_aliases import resolve_alias  # Needed only for unknown commands.

        alias = resolve_alias(args)
        if alias.advice and not ctx.resilient_parsing:
            raise UserError(f"unknown command {alias.typed!r}", alias.advice)
        if not alias.command:
            return super().resolve_command(ctx, args)
        if not ctx.resilient_parsing:
            check_command(ctx, [*alias.command, *alias.arguments])
        return alias.typed, self._copy_as_alias(ctx, alias.command, alias.typed), list(alias.arguments)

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
        words += [word for names in EVERYDAY.values() for word in names if word in ALIASES and word not in self.entries]
        return [*super().list_summaries(), *((word, summaries[ALIASES[word]]) for word in words)]

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        with formatter.section("First steps"):
            formatter.write_dl(list(FIRST_STEPS.items()), col_max=max(map(len, FIRST_STEPS)))
        self._format_sections(formatter, EVERYDAY)
        if ctx.meta.get(_LISTS_ALL):
            self._format_other_commands(formatter)
        click.Command.format_options(self, ctx, formatter)
        if ctx.meta.get(_LISTS_ALL):
            self.format_epilog(ctx, formatter)
        else:
            formatter.write("\nFor all commands and the exit codes, run: coterie help --all\n")

    def _format_other_commands(self, formatter: click.HelpFormatter) -> None:
        listed = {name for names in EVERYDAY.values() for name in names}
        others = {heading: [name for name in names if name not in listed] for heading, names in self.sections.items()}
        self._format_sections(formatter, others)
        with formatter.section("Shortcuts"):
            formatter.write_dl(list(self.shortcuts.items()))

    def _format_sections(self, formatter: click.HelpFormatter, sections: Mapping[str, Iterable[str]]) -> None:
        summaries = dict(self.list_summaries())
        width = max(len(name) for names in sections.values() for name in names)
        for heading, names in sections.items():
            rows = [(name.ljust(width), summaries[name]) for name in names if name in summaries]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)
