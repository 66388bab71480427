"""Finds the run that a command reads if it is given none."""

import sys
from typing import Final

import click

from coterie.app.local.store.directories import find_matching_runs
from coterie.cli.options import Command, complete_run, get_client, reject_empty
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import print_message
from coterie.cli.render.terminal_text import flatten_line
from coterie.cli.runs.targets import LAST, get_creation_time, get_target_id, warn_only_local
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.formats.documents import RunOrExecutionDocument
from coterie_protocols.errors import NotFound

_NAME_THEIR_RUN: Final = frozenset({"status", "watch"})


def newest_run_argument(command: Command) -> Command:
    """Add a RUN argument that defaults to the newest run, for a command that changes nothing."""
    return click.argument("run", required=False, callback=_default_to_newest, shell_complete=complete_run)(command)


def _default_to_newest(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    if value is not None or context.resilient_parsing:
        return reject_empty(context, parameter, value)
    newest = _find_newest_run(get_client(context.params.get("socket")))
    run = get_target_id(newest)
    if sys.stderr.isatty() and context.command.name not in _NAME_THEIR_RUN:
        print_message(f"the newest run is {flatten_line(newest['workflow'])} ({shorten_run_id(run)})")
    return run


def _find_newest_run(client: Client) -> RunOrExecutionDocument:
    """Return the first row of `coterie list`. Unlike with `last`, any machine may have started it."""
    candidates: list[RunOrExecutionDocument] = []
    if find_matching_runs(LAST):
        from coterie.cli.local.local_client import LocalClient

        candidates.append(LocalClient().find(LAST))
    try:
        candidates += client.runs(1)["runs"]
        candidates += client.executions(1)
    except DaemonNotRunning as error:
        if not candidates:
            raise
        warn_only_local(error)
    if not candidates:
        raise NotFound("there are no runs yet", "start one: coterie exec -- COMMAND, or coterie submit FILE")
    return max(candidates, key=get_creation_time)
