"""Click groups. `LazyGroup` imports a command only when it is used, to keep startup fast."""

import sys
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import click

from coterie.features import list_feature_commands, load_target

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

Commands = Mapping[str, tuple[str, str]]
"""Maps each command name to ("module:attribute", one-line help)."""


class LazyGroup(click.Group):
    """A group of lazily imported commands. `sections` maps help headings to commands, in display order."""

    def __init__(
        self, *args: Any, sections: Mapping[str, Commands], synonyms: Mapping[str, str] | None = None, **kwargs: Any
    ) -> None:
        """`synonyms` maps names that are not commands of this group to the command to suggest instead."""
        super().__init__(*args, **kwargs)
        self.synonyms = synonyms or {}
        self.sections = {heading: dict(commands) for heading, commands in sections.items()}
        for added in list_feature_commands(self.name or ""):
            self.sections.setdefault(added.section, {})[added.name] = (added.target, added.summary)
        self.entries: Commands = {
            name: entry for commands in self.sections.values() for name, entry in commands.items()
        }

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in help order."""
        return list(self.entries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return the command, or return None if it is unknown."""
        if cmd_name not in self.entries:
            return None
        command: click.Command = load_target(self.entries[cmd_name][0])
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command, suggesting the closest match if it is unknown."""
        if args and args[0] not in self.entries and not args[0].startswith("-") and not ctx.resilient_parsing:
            raise click.UsageError(f"unknown command {args[0]!r}{self._suggest_command(ctx, args[0])}", ctx)
        return super().resolve_command(ctx, args)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        """Complete command names, without importing the commands, and options."""
        from click.shell_completion import CompletionItem

        items = [CompletionItem(name, help=line) for name, line in self.list_summaries() if name.startswith(incomplete)]
        return items + click.Command.shell_complete(self, ctx, incomplete)

    def list_summaries(self) -> Iterable[tuple[str, str]]:
        """Return the name and summary of each command."""
        return [(name, line) for name, (_, line) in self.entries.items()]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing them."""
        width = max(map(len, self.entries))
        for heading, commands in self.sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), help_) for name, (_, help_) in commands.items()])

    def _suggest_command(self, ctx: click.Context, name: str) -> str:
        import difflib  # Imported lazily: it takes a few milliseconds.

        if name in self.synonyms:
            return f"; did you mean {self.synonyms[name]!r}?"
        matches = difflib.get_close_matches(name, [name for name, _ in self.list_summaries()], n=1)
        if matches:
            return f"; did you mean {matches[0]!r}?"
        for group in self.entries if sys.platform == "linux" else ():  # elsewhere, some cannot be imported
            subgroup = self.get_command(ctx, group)
            if isinstance(subgroup, click.Group) and name in subgroup.list_commands(ctx):
                return f"; did you mean '{group} {name}'?"
        return ""


class CommandGroup(click.Group):
    """A group that lists the full first sentence of each command's help, which click would truncate."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for added in list_feature_commands(self.name or ""):
            self.add_command(load_target(added.target), added.name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl(
                [(name, _extract_first_sentence(command.help or "")) for name, command in self.commands.items()]
            )


def _extract_first_sentence(text: str) -> str:
    return " ".join(text.split("\n\n", 1)[0].split()).partition(". ")[0].rstrip(".") + "."
