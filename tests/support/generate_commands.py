"""Generates docs/reference/commands.md from the help of the commands."""

import inspect
import re
from collections.abc import Iterator

import click

from coterie.cli.admin.config import config
from coterie.cli.admin.config_set import set_, unset
from coterie.cli.main import EXIT_BROKEN_PIPE, EXIT_INTERNAL_ERROR, coterie
from support.reference_pages import REFERENCE, escape, format_code, format_page, format_table, wrap

TARGET = REFERENCE / "commands.md"
INTRODUCTION = f"""\
This page has the same text as `--help`, which every command accepts. For an introduction, see
[Everyday commands](../start/commands.md). The word `workflow` is optional: `coterie logs` means
`coterie workflow logs`.

The exit codes below apply unless a command describes its own. In addition, {EXIT_INTERNAL_ERROR} means a bug in
Coterie, and {EXIT_BROKEN_PIPE} that the reader of the output has exited."""


def generate() -> str:
    root = click.Context(coterie, info_name="coterie")
    return format_page("Commands", "the help of the commands", [INTRODUCTION, *describe(root)])


def describe(context: click.Context) -> Iterator[str]:
    """Yield the Markdown blocks for a command and its subcommands."""
    command, path = context.command, get_path(context)
    yield f"{'##' if path.count(' ') < 2 else '###'} `{path}`"
    yield format_code(" ".join(["Usage:", path, *command.collect_usage_pieces(context)]))
    yield from format_help(command.help)
    options = [option.get_help_record(context) for option in command.params if isinstance(option, click.Option)]
    yield "\n".join(
        wrap(f"`{names.strip()}`: {escape(text)}".rstrip(": "), "- ") for names, text in filter(None, options)
    )
    yield from format_help(command.epilog)
    if children := list_subcommands(context):
        yield format_table(["Command", "Summary"], map(summarize, children))
    for child in children:
        yield from describe(child)


def get_path(context: click.Context) -> str:
    """Return the command's full name. Click's `command_path` would include the arguments of its parents."""
    return f"{get_path(context.parent)} {context.info_name}" if context.parent else context.info_name


def list_subcommands(context: click.Context) -> list[click.Context]:
    group = context.command
    commands = {"set": set_, "unset": unset} if group is config else {}
    if isinstance(group, click.Group):
        commands = {name: group.get_command(context, name) for name in group.list_commands(context)}
    return [click.Context(command, context, name) for name, command in sorted(commands.items()) if not command.hidden]


def summarize(context: click.Context) -> tuple[str, str]:
    link = f"[`{context.info_name}`](#{get_path(context).replace(' ', '-')})"
    return link, escape(inspect.cleandoc(context.command.help).partition("\n\n")[0])


def format_help(text: str | None) -> Iterator[str]:
    """Yield the paragraphs. Click marks the preformatted ones with a backspace character."""
    for paragraph in inspect.cleandoc(text or "").split("\n\n"):
        body = paragraph.removeprefix("\b\n")
        if example := re.match(r"Examples?:", body):
            yield example[0]
            yield format_code(" " * example.end() + body[example.end() :])
        else:
            yield wrap(escape(body)) if body == paragraph else format_code(body)


if __name__ == "__main__":
    TARGET.write_text(generate())
