"""`coterie workflow shell`."""

import sys
from pathlib import Path
from typing import Final

import click

from coterie.cli.options import daemon_options, get_client, run_argument, text_argument
from coterie.cli.render.output import print_json, print_message
from coterie.cli.render.terminal_text import flatten_line
from coterie.cli.runs.targets import find_jobs
from coterie.client.calls.client import Client
from coterie.formats.documents import PauseDocument, RunDocument
from coterie_protocols.errors import UserError

EPILOG: Final = """\b
Example:   coterie shell last                       open a shell
           coterie shell 3fk2 test -- pytest -x     run one command
           coterie shell 3fk2 test --retry          copy changes and retry
"""
COMMAND_KEY: Final = "coterie.shell.command"
EXIT_FAILED: Final = 1


class ShellCommand(click.Command):
    """Takes everything after `--` as the command, so that it is not mistaken for the optional JOB."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        end = args.index("--") if "--" in args else len(args)
        ctx.meta[COMMAND_KEY] = args[end + 1 :]
        if len(args) == end + 1 and not ctx.resilient_parsing:
            raise click.UsageError("expected a COMMAND after --", ctx)
        return super().parse_args(ctx, args[:end])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), "[-- COMMAND]"]


@click.command("shell", cls=ShellCommand, epilog=EPILOG)
@daemon_options
@run_argument
@text_argument("job", required=False)
@click.option("--retry", is_flag=True, help="Copy your changes, and run the failed step again.")
@click.option("--skip", is_flag=True, help="Copy your changes, and continue after the failed step.")
@click.option("--fail", is_flag=True, help="Let the job fail.")
@click.option(
    "--tree",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Copy changes from this directory  [default: the current work tree]",
)
@click.option("--no-copy", is_flag=True, help="Retry or skip without copying changes.")
@click.pass_context
def shell(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    run: str,
    job: str | None,
    tree: Path | None,
    no_copy: bool,
    **choices: bool,
) -> None:
    """Open a shell in a paused job of RUN, on any machine.

    The failed jobs of `submit --pause-on-failure` and `rerun --debug` pause. This command waits for one to do so. In
    the shell, type `retry`, `skip` or `fail` to resume the job, or press Ctrl-] to detach.

    With a COMMAND, exits with its exit code. After resuming a job, waits for the result and exits with 0 on success.
    """
    command: list[str] = context.meta[COMMAND_KEY]
    chosen = [choice for choice, is_set in choices.items() if is_set]
    if len(chosen) + bool(command) > 1:
        raise UserError("--retry, --skip, --fail and a COMMAND cannot be combined", "pass only one of them")
    if as_json and not chosen:
        raise UserError("--json requires --retry, --skip or --fail", "omit --json")
    if tree and no_copy:
        raise UserError("--tree and --no-copy cannot be combined", "pass only one of them")
    if not (chosen or command or sys.stdin.isatty()):
        raise UserError("a shell needs a terminal", f"run one command instead: coterie shell {run} -- COMMAND")
    client = get_client(socket)
    document = _wait_for_first_pause(client, run, job)
    if command:
        context.exit(_run_command(client, document, job, command))
    if not (tree or no_copy or choices["fail"]):
        tree = _find_tree(client, document, is_required=bool(chosen))
    if chosen:
        context.exit(_report(client, *_resume(client, document, job, chosen[0], tree), as_json))
    from coterie.formats.debug_protocol import SessionEnded

    try:
        context.exit(_attach(client, document, job, tree))
    except SessionEnded as ended:
        print_message(flatten_line(f"the session has ended: {ended.message}"))
        context.exit(EXIT_FAILED)


def _wait_for_first_pause(client: Client, name: str, job: str | None) -> RunDocument:
    """Return the run once a selected job is paused. Raise UserError if none will pause."""
    from coterie.cli.runs.paused_jobs import find_cluster_run, list_pauses, select_pause, wait_for_pause

    run = find_cluster_run(client, name)
    if job and run["placement"] == "job":
        find_jobs(run, job)
    if run.get("is_debug") and not run["ended_at"] and not list_pauses(run, job):
        print_message("waiting for a step to fail")
        run = wait_for_pause(client, run["run"], job)
    if not list_pauses(run, job):
        select_pause(run, job)
    return run


def _find_tree(client: Client, run: RunDocument, is_required: bool) -> Path | None:
    from coterie.cli.runs.paused_jobs import find_work_tree

    tree = find_work_tree(client, run["run"], Path())
    problem = "the current directory is not a work tree of the run's repository"
    if tree is None and is_required:
        raise UserError(problem, "change to one, or pass --tree DIRECTORY or --no-copy")
    if tree is None:
        print_message(f"{problem}, so no changes will be copied; see --tree")
    return tree


def _run_command(client: Client, run: RunDocument, job: str | None, command: list[str]) -> int:
    import trio

    from coterie.cli.debug.session import run_command
    from coterie.cli.runs.paused_jobs import connect_to_pause, select_pause

    return trio.run(run_command, connect_to_pause(client, select_pause(run, job)), command)


def _resume(
    client: Client, run: RunDocument, job: str | None, choice: str, tree: Path | None
) -> tuple[RunDocument, PauseDocument]:
    """Resume a job and wait for the outcome. Return the run, and the pause that was ended."""
    import trio

    from coterie.cli.runs.paused_jobs import connect_to_pause, list_pauses, select_pause, wait_for_pause

    pause, earlier = select_pause(run, job), list_pauses(run)
    for note in trio.run(connect_to_pause(client, pause).resume, choice, tree):
        print_message(flatten_line(note))
    # Other paused jobs would keep the run from ending, so in that case only this job's result is awaited.
    awaited = pause["job"] if len(earlier) > 1 else None
    return wait_for_pause(client, run["run"], awaited, {pause["id"]}), pause


def _attach(client: Client, run: RunDocument, job: str | None, tree: Path | None) -> int:
    """Open a shell in each selected job that pauses, one at a time."""
    import trio

    from coterie.cli.debug.session import debug_interactively
    from coterie.cli.runs.paused_jobs import connect_to_pause, list_pauses, wait_for_pause

    pause, resumed = list_pauses(run, job)[0], set[str]()
    while trio.run(debug_interactively, connect_to_pause(client, pause), tree) is not None:
        resumed.add(pause["id"])
        print_message("waiting for the result; press Ctrl-C to stop waiting")
        run = wait_for_pause(client, run["run"], job, resumed)
        pending = [other for other in list_pauses(run, job) if other["id"] not in resumed]
        if not pending:
            return _report(client, run, pause)
        pause = pending[0]
    print_message(flatten_line(f"detached; to attach again: {pause['command']}"))
    return 0


def _report(client: Client, run: RunDocument, resumed: PauseDocument, as_json: bool = False) -> int:
    """Print the run. Return 0 if it succeeded, or if it continues and the resumed job succeeded."""
    from coterie.cli.render.formatting import map_peer_names
    from coterie.cli.runs.status import print_run
    from coterie.cli.runs.watch import watch_run

    if run["ended_at"]:
        return watch_run(client, run["run"], as_json, final_only=True)
    if as_json:
        print_json(run)
    else:
        print_run(run, map_peer_names(client.members()))
    return 0 if any((job["id"], job["status"]) == (resumed["job"], "success") for job in run["jobs"]) else EXIT_FAILED
