"""`coterie workflow watch`: follows a run or an execution to its end.

As a live picture at a terminal, else as lines or JSON lines.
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
    """Follow RUN to its end; the exit code is its result. Without RUN it is the one that runs now.

    That is 0 for success and 1 for anything else. Ctrl-C leaves the run alone.
    --json prints the run as one object a line each time it changes.
    """
    client, found = _the_one_that_runs(socket, as_json) if run is None else find_run(socket, run)
    if is_execution(found):
        context.exit(watch_execution(client, found["id"], as_json))
    context.exit(watch_run(client, found["run"], as_json))


def _the_one_that_runs(socket: Path | None, as_json: bool) -> tuple[Client, RunOrExecutionDocument]:
    """Asks which where several do. Raises NotFound where none does, UserError where nobody can be asked."""
    from coterie.cli.local.local_client import LocalClient  # `coterie run` does without

    local = LocalClient()
    running: list[tuple[Client, RunOrExecutionDocument]] = [
        (local, each) for each in local.newest(LOOKED_THROUGH) if _runs(each)
    ]
    client = client_of(socket)
    try:
        there: list[RunOrExecutionDocument] = [
            *client.runs(LOOKED_THROUGH)["runs"],
            *executions_of(client, LOOKED_THROUGH),
        ]
        running += [(client, each) for each in there if _runs(each)]
    except DaemonNotRunning:
        if not running:
            raise
    if not running:
        raise NotFound("nothing runs now", "see how the newest run went: coterie status last")
    if len(running) == 1:
        return running[0]
    if as_json or not somebody_sits_here():
        names = ", ".join(_called(each) for _, each in running)
        raise UserError(f"{len(running)} runs are under way: {names}", "name one: coterie watch RUN")
    for number, (_, each) in enumerate(running, 1):
        say(f"{number}  {_called(each)}, {age(created_at(each))}")
    chosen: int = click.prompt("Which one", type=click.IntRange(1, len(running)), default=1, err=True)
    return running[chosen - 1]


def somebody_sits_here() -> bool:
    """Can a question be asked and answered?"""
    return sys.stdin.isatty() and sys.stderr.isatty()


def _runs(document: RunOrExecutionDocument) -> bool:
    return document["status"] in GO_ON


def _called(document: RunOrExecutionDocument) -> str:
    return f"{short_run(id_of(document))} ({document['workflow']})"


def _leave(what: str, run: str) -> int:
    """Says after Ctrl-C that nothing was stopped, and how to."""
    name = short_run(run)
    say(f"{what} continues; follow it again: coterie workflow watch {name}")
    say(f"stop it: coterie workflow cancel {name}")
    return EXIT_INTERRUPTED


def _can_draw() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


def watch_run(client: Client, run: str, as_json: bool, final_only: bool = False) -> int:
    """Shows a run until it has ended and returns the exit code; Ctrl-C leaves the run alone."""
    try:
        code = show_run(client, run, as_json, final_only)
    except KeyboardInterrupt:
        return _leave("the run", run)
    if code == EXIT_FAILED and not as_json:
        say(f"see what the jobs printed: coterie workflow logs {short_run(run)}")
        say(f"run again what failed: {rerun_command(client.run(run))}")
    return code


def show_run(client: Client, run: str, as_json: bool, final_only: bool) -> int:
    """Shows a run until it has ended, then what failed in it; returns the exit code.

    With `as_json` and `final_only` that is one document.
    """
    follower = RunFollower(client, run)
    if as_json:
        ended = _print_states(_states(follower), final_only)
    elif _can_draw():
        from coterie.cli.render.live import watch_run_live

        ended = watch_run_live(client, follower)
    else:
        ended = _run_as_lines(client, follower)
    if ended["status"] == "failure" and not as_json:
        jobs = client.run_steps(ended["run"])["jobs"]
        print_steps(ended, jobs, everything=False)
        print_failures(failures_of(client, ended, jobs))
    return 0 if ended["status"] == "success" else EXIT_FAILED


def _states(follower: RunFollower) -> Iterator[RunDocument]:
    seen = 0
    while True:
        seen, run = follower.after(seen, LOOK_S)
        yield run
        if run["status"] in RUN_ENDED:
            return


def _print_states(states: Iterable[State], final_only: bool) -> State:
    """Prints every new state, or only the last one, and returns that."""
    told: State | None = None
    for state in states:
        if state != told and (not final_only or state["status"] in RUN_ENDED | ENDED):
            print_json(state)
        told = state
    return _ended(told)


def _run_as_lines(client: Client, follower: RunFollower) -> RunDocument:
    """Prints a line for each transition of a job."""
    told = dict[str, str]()
    names = peer_names(client.members())
    run = follower.run
    for run in _states(follower):
        for job in text_alone(run["jobs"]):
            if job["peer"] and job["peer"] not in names:
                names = {**names, **_names(client)}
            line = job_line(job, names)
            if told.get(job["id"]) != line:
                told[job["id"]] = line
                show(f"{job['id']}: {line}")
    took = duration(seconds_between(run["submitted_at"], run["ended_at"]))
    show(f"{run['run']}: {run['status']} after {took}")
    return run


def job_line(job: JobDocument, names: dict[str, str]) -> str:
    """A job's state in words."""
    placed = job["status"] not in ("waiting", "queued", "skipped") and job["peer"]
    state = f"{job['status']} on {peer_of(job, names)}" if placed else job["status"]
    return state_line(state, job["attempt"], ran_for(job) if job["ended_at"] else "", job_note(job))


def _names(client: Client) -> dict[str, str]:
    try:
        return peer_names(client.members())
    except UserError:
        return {}  # the stream of events tells soon enough if the daemon is gone


def watch_execution(client: Client, execution: str, as_json: bool, final_only: bool = False) -> int:
    """Shows an execution until it has ended and returns the exit code; Ctrl-C leaves it alone."""
    try:
        ended = show_execution(DaemonSource(client, execution), as_json, final_only)
    except KeyboardInterrupt:
        return _leave("it", execution)
    return 0 if ended["status"] == "completed" else EXIT_FAILED


def show_execution(
    source: ExecutionSource, as_json: bool, final_only: bool, on_ask: OnAsk | None = None
) -> ExecutionDocument:
    """Shows an execution until it has ended, and returns how; with `as_json` and `final_only` one document.

    `on_ask` is called with each new question, and answers it; without it people are told how to.
    """
    if as_json:
        return _print_states(_states_answered(source, on_ask), final_only)
    if _can_draw():
        from coterie.cli.render.live import watch_execution_live

        return watch_execution_live(source, on_ask)
    return _execution_as_lines(source, on_ask)


def _states_answered(source: ExecutionSource, on_ask: OnAsk | None) -> Iterator[ExecutionDocument]:
    asked = set[str]()
    for event, document in source.events():
        if event == "execution":
            for ask in new_asks(document, asked):
                if on_ask is not None:
                    on_ask(ask)
            yield document


def _execution_as_lines(source: ExecutionSource, on_ask: OnAsk | None) -> ExecutionDocument:
    """Prints a line for each transition of a step."""
    told = dict[str, str]()
    asked = set[str]()
    last: ExecutionDocument | None = None
    for event, document in source.events():
        if event == "step":
            _tell(document, told)
        elif event == "execution":
            if last is None:
                _tell_begun(source, told)
            for ask in new_asks(document, asked):
                _tell_asked(document, ask, on_ask)
            last = document
        elif event == "line":
            show(f"{document['step']} | {readable(document['text']) or ''}")
    ended = _ended(last)
    why = f": {first_line(ended['reason'])}" if ended["reason"] else ""
    took = f" after {ran_for(ended)}" if ended["started_at"] else ""
    show(f"{ended['id']}: {ended['status']}{took}, {steps_done(ended['counts'])}{why}")
    return ended


def _tell(step: ExecutionStepDocument, told: dict[str, str]) -> None:
    line = step_line(step)
    if told.get(step["id"]) != line and not (step["state"] in WAITING and not step["attempt"]):
        told[step["id"]] = line
        show(f"{step['id']}: {line}")


def _tell_begun(source: ExecutionSource, told: dict[str, str]) -> None:
    """Prints what happened before anybody watched."""
    begun = [step for step in source.steps() if step["state"] in BEGUN]
    for step in islice(begun, BEGUN_SHOWN_MAX):
        _tell(step, told)
    if len(begun) > BEGUN_SHOWN_MAX:
        show(f"... and {len(begun) - BEGUN_SHOWN_MAX} more that have begun")


def _tell_asked(execution: ExecutionDocument, ask: AskDocument, on_ask: OnAsk | None) -> None:
    if on_ask is not None:
        show(f"{ask['step']}: asks: {asked_for(ask)}")
        on_ask(ask)
        return
    show(f"{ask['step']}: asks: {asked_for(ask)}; answer it: {answer_command(execution, ask)}")


def _ended(execution: State | None) -> State:
    if execution is None:
        raise StreamEnded("the daemon told nothing of the execution", "see its log, or try again")
    return execution
