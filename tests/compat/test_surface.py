"""Tests that the public interface still includes everything from earlier releases."""

import re
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from compat.surface import collect_surface
from coterie.cli.main import coterie as program
from support.assembly import get_complete_api

RELEASES = sorted(Path(__file__).parent.glob("surface-*.txt"))
LISTED_SHORTCUTS = ("list", "logs", "rerun", "run", "submit", "watch")
"""The aliases that the help of 0.3.0 lists as commands."""
COMMANDS_WITH_HIDDEN_OPTIONS = ("coterie act", "coterie github autoscaler")
"""They accept options of other tools, which their help has never listed."""


@pytest.fixture(scope="module")
def surface():
    return collect_surface()


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_released_interface_is_still_available(release, surface):
    released = set(release.read_text().splitlines())
    assert len(released) > 1000
    assert sorted(released - surface) == []


def list_help_entries(command, context):
    """Yield the commands and options that a script finds in the complete help, where each starts an indented line."""
    path = context.command_path
    text = CliRunner().invoke(program, ["help", "--all"]).output if command is program else command.get_help(context)
    options = "".join(re.findall(r"^Options:\n((?:(?: .*)?\n)*)", text + "\n", re.MULTILINE))
    for flags in re.findall(r"^  (-\S+(?: \S+)*)", options, re.MULTILINE):
        yield from (f"option {path} {flag}" for flag in re.findall(r"(?<![\w-])--?\w[\w-]*", flags))
    hidden = [parameter for parameter in command.params if getattr(parameter, "hidden", False)]
    if path in COMMANDS_WITH_HIDDEN_OPTIONS:
        yield from (f"option {path} {flag}" for option in hidden for flag in option.opts)
    if isinstance(command, click.Group):
        for name in re.findall(r"^  ([a-z][a-z0-9-]+)(?:  |$)", text, re.MULTILINE):
            yield f"command {path} {name}"
            if subcommand := command.get_command(context, name):
                yield from list_help_entries(subcommand, click.Context(subcommand, context, name))


def test_help_still_lists_released_commands_and_options():
    lines = {line for release in RELEASES for line in release.read_text().splitlines()}
    released = {line for line in lines if line.startswith(("command coterie ", "option "))}
    released |= {f"command coterie {name}" for name in LISTED_SHORTCUTS}
    context = click.Context(program, info_name="coterie", **program.context_settings)
    assert sorted(released - set(list_help_entries(program, context))) == []


def test_module_qualified_schema_names_are_stable():
    api = get_complete_api().app.openapi()
    qualified = {name for name in api["components"]["schemas"] if "__" in name}
    assert qualified == {"coterie__views__StepView", "coterie__executions__views__StepView"}
