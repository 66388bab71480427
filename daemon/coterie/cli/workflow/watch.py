"""`coterie workflow watch`: follow a run or an execution until it finishes.

Shows a live view in a terminal, and otherwise prints text or JSON lines.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import TypeVar

import click

from coterie.cli.options import client_of, daemon_options, optional_run
from coterie.cli.render.execution_table import (
    WAITING,
    answer_command,
    asked_for,
    first_line,
    step_line,
    steps_done,
)
from coterie.cli.render.failed_steps import failures_of, print_failures
from coterie.cli.render.formatting import age, duration, peer_names, ran_for, seconds_between, short_run, state_line
from coterie.cli.render.log_text import readable
from coterie.cli.render.output import print_json, say, show
from coterie.cli.render.terminal_text import text_alone
from coterie.cli.workflow.follow import LOOK_S, RUN_ENDED, DaemonSource, ExecutionSource, OnAsk, RunFollower, new_asks
from coterie.cli.workflow.status import job_note, peer_of, print_steps, rerun_command
from coterie.cli.workflow.targets import created_at, executions_of, find_run, id_of, is_execution
from coterie.client.calls.client import Client, DaemonNotRunning, StreamEnded
from coterie.client.calls.client_executions import ENDED
from coterie.formats.documents import (
    AskDocument,
    ExecutionDocument,
    ExecutionStepDocument,
    JobDocument,
    RunDocument,
    RunOrExecutionDocument,
)
from coterie_protocols.errors import NotFound, UserError

State = TypeVar("State", bound=RunOrExecutionDocument)
EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
BEGUN_SHOWN_MAX = 50
BEGUN = frozenset({"running", "completed", "failed", "cancelled"})
LOOKED_THROUGH = 200
GO_ON = frozenset({"queued", "pending", "running"})


@click.command("watch", epilog="Example:  coterie workflow watch 3fk2 && echo passed")
@daemon_options
@optional_run
@click.pass_context
def watch(context: click.Context, /, socket: Path | None, as_json: bool, run: str | None) -> None:
    """Watch RUN until it finishes, and exit with its result.

    Without RUN, watches the active run. Exits with 0 on success and 1 otherwise. Ctrl-C stops watching but does not
    cancel the run. With --json, prints the run as one object per line whenever it changes.
    """
    client, target = _the_one_that_runs(socket, as_json) if run is None else find_run(socket, run)
    if is_execution(target):
        context.exit(watch_execution(client, target["id"], as_json))
    context.exit(watch_run(client, target["run"], as_json))


def _the_one_that_runs(socket: Path | None, as_json: bool) -> tuple[Client, RunOrExecutionDocument]:
    """Return the active run, prompting if there are several.

    Raise NotFound if there is none, and UserError if there are several and prompting is impossible.
    """
    from coterie.cli.local.local_client import LocalClient  # Not needed by `coterie run`.

    local = LocalClient()
    running: list[tuple[Client, RunOrExecutionDocument]] = [
        (local, document) for document in local.newest(LOOKED_THROUGH) if _runs(document)
    ]
    client = client_of(socket)
    try:
        daemon_runs: list[RunOrExecutionDocument] = [
            *client.runs(LOOKED_THROUGH)["runs"],
            *executions_of(client, LOOKED_THROUGH),
        ]
        running += [(client, document) for document in daemon_runs if _runs(document)]
    except DaemonNotRunning:
        if not running:
            raise
    if not running:
        raise NotFound("no runs are in progress", "to see the most recent run: coterie status last")
    if len(running) == 1:
        return running[0]
    if as_json or not somebody_sits_here():
        names = ", ".join(_called(document) for _, document in running)
        raise UserError(f"{len(running)} runs are in progress: {names}", "specify one: coterie watch RUN")
    for number, (_, document) in enumerate(running, 1):
        say(f"{number}  {_called(document)}, {age(created_at(document))}")
    chosen: int = click.prompt("Select a run", type=click.IntRange(1, len(running)), default=1, err=True)
    return running[chosen - 1]


def somebody_sits_here() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _runs(document: RunOrExecutionDocument) -> bool:
    return document["status"] in GO_ON


def _called(document: RunOrExecutionDocument) -> str:
    return f"{short_run(id_of(document))} ({document['workflow']})"


def _leave(subject: str, run: str) -> int:
    """After Ctrl-C, explain that the run continues and how to cancel it."""
    name = short_run(run)
    say(f"{subject} continues; to watch it again: coterie workflow watch {name}")
    say(f"to cancel it: coterie workflow cancel {name}")
    return EXIT_INTERRUPTED


def _can_draw() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


def watch_run(client: Client, run: str, as_json: bool, final_only: bool = False) -> int:
    """Show a run until it finishes and return the exit code. Ctrl-C does not cancel the run."""
    try:
        code = show_run(client, run, as_json, final_only)
    except KeyboardInterrupt:
        return _leave("the run", run)
    if code == EXIT_FAILED and not as_json:
        say(f"to see the logs: coterie workflow logs {short_run(run)}")
        say(f"to rerun the failed jobs: {rerun_command(client.run(run))}")
    return code


def show_run(client: Client, run: str, as_json: bool, final_only: bool) -> int:
    """Show a run until it finishes, then its failures, and return the exit code.

    With `as_json` and `final_only`, print only the final document.
    """
    follower = RunFollower(client, run)
    if as_json:
        final = _print_states(_states(follower), final_only)
    elif _can_draw():
        from coterie.cli.render.live import watch_run_live

        final = watch_run_live(client, follower)
    else:
        final = _run_as_lines(client, follower)
    if final["status"] == "failure" and not as_json:
        jobs = client.run_steps(final["run"])["jobs"]
        print_steps(final, jobs, everything=False)
        print_failures(failures_of(client, final, jobs))
    return 0 if final["status"] == "success" else EXIT_FAILED


def _states(follower: RunFollower) -> Iterator[RunDocument]:
    seen = 0
    while True:
        seen, run = follower.after(seen, LOOK_S)
        yield run
        if run["status"] in RUN_ENDED:
            return


def _print_states(states: Iterable[State], final_only: bool) -> State:
    """Print each new state, or only the final one, and return the final state."""
    previous: State | None = None
    for state in states:
        if state != previous and (not final_only or state["status"] in RUN_ENDED | ENDED):
            print_json(state)
        previous = state
    return _ended(previous)


def _run_as_lines(client: Client, follower: RunFollower) -> RunDocument:
    """Print a line for each state change of a job."""
    printed = dict[str, str]()
    names = peer_names(client.members())
    run = follower.run
    for run in _states(follower):
        for job in text_alone(run["jobs"]):
            if job["peer"] and job["peer"] not in names:
                names = {**names, **_names(client)}
            line = job_line(job, names)
            if printed.get(job["id"]) != line:
                printed[job["id"]] = line
                show(f"{job['id']}: {line}")
    elapsed = duration(seconds_between(run["submitted_at"], run["ended_at"]))
    show(f"{run['run']}: {run['status']} after {elapsed}")
    return run


def job_line(job: JobDocument, names: dict[str, str]) -> str:
    """Describe a job's state in one line."""
    placed = job["status"] not in ("waiting", "queued", "skipped") and job["peer"]
    state = f"{job['status']} on {peer_of(job, names)}" if placed else job["status"]
    return state_line(state, job["attempt"], ran_for(job) if job["ended_at"] else "", job_note(job))


def _names(client: Client) -> dict[str, str]:
    try:
        return peer_names(client.members())
    except UserError:
        return {}  # the event stream will report a disconnected daemon


def watch_execution(client: Client, execution: str, as_json: bool, final_only: bool = False) -> int:
    """Show an execution until it finishes and return the exit code. Ctrl-C does not cancel it."""
    try:
        final = show_execution(DaemonSource(client, execution), as_json, final_only)
    except KeyboardInterrupt:
        return _leave("the execution", execution)
    return 0 if final["status"] == "completed" else EXIT_FAILED


def show_execution(
    source: ExecutionSource, as_json: bool, final_only: bool, on_ask: OnAsk | None = None
) -> ExecutionDocument:
    """Show an execution until it finishes, and return its final state.

    With `as_json` and `final_only`, print only the final document. `on_ask` is called to answer each new input request.
    Without it, the command that answers the request is printed.
    """
    if as_json:
        return _print_states(_states_answered(source, on_ask), final_only)
    if _can_draw():
        from coterie.cli.render.live import watch_execution_live

        return watch_execution_live(source, on_ask)
    return _execution_as_lines(source, on_ask)


def _states_answered(source: ExecutionSource, on_ask: OnAsk | None) -> Iterator[ExecutionDocument]:
    prompted = set[str]()
    for event, document in source.events():
        if event == "execution":
            for ask in new_asks(document, prompted):
                if on_ask is not None:
                    on_ask(ask)
            yield document


def _execution_as_lines(source: ExecutionSource, on_ask: OnAsk | None) -> ExecutionDocument:
    """Print a line for each state change of a step."""
    printed = dict[str, str]()
    prompted = set[str]()
    last: ExecutionDocument | None = None
    for event, document in source.events():
        if event == "step":
            _tell(document, printed)
        elif event == "execution":
            if last is None:
                _tell_begun(source, printed)
            for ask in new_asks(document, prompted):
                _tell_asked(document, ask, on_ask)
            last = document
        elif event == "line":
            show(f"{document['step']} | {readable(document['text']) or ''}")
    final = _ended(last)
    reason = f": {first_line(final['reason'])}" if final["reason"] else ""
    elapsed = f" after {ran_for(final)}" if final["started_at"] else ""
    show(f"{final['id']}: {final['status']}{elapsed}, {steps_done(final['counts'])}{reason}")
    return final


def _tell(step: ExecutionStepDocument, printed: dict[str, str]) -> None:
    line = step_line(step)
    if printed.get(step["id"]) != line and not (step["state"] in WAITING and not step["attempt"]):
        printed[step["id"]] = line
        show(f"{step['id']}: {line}")


def _tell_begun(source: ExecutionSource, printed: dict[str, str]) -> None:
    """Print the steps that started before the watch command did."""
    started = [step for step in source.steps() if step["state"] in BEGUN]
    for step in islice(started, BEGUN_SHOWN_MAX):
        _tell(step, printed)
    if len(started) > BEGUN_SHOWN_MAX:
        show(f"... and {len(started) - BEGUN_SHOWN_MAX} more started steps")


def _tell_asked(execution: ExecutionDocument, ask: AskDocument, on_ask: OnAsk | None) -> None:
    if on_ask is not None:
        show(f"{ask['step']}: waiting for input: {asked_for(ask)}")
        on_ask(ask)
        return
    show(f"{ask['step']}: waiting for input: {asked_for(ask)}; to answer: {answer_command(execution, ask)}")


def _ended(execution: State | None) -> State:
    if execution is None:
        raise StreamEnded("the daemon sent no state for the execution", "check the daemon's log, or try again")
    return execution
