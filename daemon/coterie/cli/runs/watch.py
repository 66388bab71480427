"""`coterie workflow watch`: follow a run or an execution until it finishes.

Shows a live view in a terminal, and otherwise prints text or JSON lines.
"""

import os
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import TypeVar

import click

from coterie.cli.options import Seconds, daemon_options, get_client, optional_run_argument
from coterie.cli.render.execution_table import (
    WAITING,
    format_answer_command,
    format_input_request,
    format_step_line,
    format_step_progress,
    get_first_line,
)
from coterie.cli.render.failed_steps import explain_failures, fetch_failed_steps, print_failures
from coterie.cli.render.formatting import (
    format_age,
    format_cancellation,
    format_duration,
    format_finality,
    format_run_time,
    format_state_line,
    get_run_conclusion,
    map_job_names,
    map_peer_names,
    name_job,
    seconds_between,
    shorten_run_id,
)
from coterie.cli.render.insights import fetch_test_histories, format_tests
from coterie.cli.render.lists import has_internal_jobs
from coterie.cli.render.log_text import format_log_line
from coterie.cli.render.maps import merge_map_jobs
from coterie.cli.render.output import print_json, print_message, print_text
from coterie.cli.render.run_list import format_run_name
from coterie.cli.render.terminal_text import flatten_line, sanitize_document
from coterie.cli.runs.follow import (
    POLL_INTERVAL_S,
    RUN_FINISHED,
    DaemonSource,
    ExecutionSource,
    InputHandler,
    RunFollower,
    collect_new_input_requests,
)
from coterie.cli.runs.list_status import print_list_status
from coterie.cli.runs.status import (
    format_job_note,
    format_job_peer,
    format_rerun_command,
    print_omissions,
    print_steps,
    print_tests,
    should_suggest_rerun,
)
from coterie.cli.runs.targets import find_run, get_creation_time, get_target_id, is_execution
from coterie.client.calls.client import Client, DaemonNotRunning, StreamEnded
from coterie.client.calls.client_executions import FINISHED_STATUSES
from coterie.cluster.diagnosis.failures import list_failed_jobs
from coterie.formats.documents import (
    AskDocument,
    ExecutionDocument,
    ExecutionStepDocument,
    JobDocument,
    JobStepsDocument,
    RunDocument,
    RunOrExecutionDocument,
)
from coterie_protocols.errors import NotFound, UserError

State = TypeVar("State", bound=RunOrExecutionDocument)
EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
STARTED_SHOWN_MAX = 50
STARTED_STATES = frozenset({"running", "completed", "failed", "cancelled"})
SEARCH_LIMIT = 200
ACTIVE_STATUSES = frozenset({"queued", "pending", "running"})


@click.command("watch", epilog="Example:  coterie workflow watch 3fk2 && echo passed")
@daemon_options
@optional_run_argument
@click.option("--final", "until_final", is_flag=True, help="Wait until the result is final, and can no longer change.")
@click.option(
    "--wait", "wait_s", type=Seconds(0), metavar="SECONDS", help="How long to wait for a run of HEAD  [default: 30]"
)
@click.pass_context
def watch(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    run: str | None,
    until_final: bool,
    wait_s: float | None,
) -> None:
    """Watch RUN until it finishes, and exit with its result.

    Without RUN, watches the runs that the push of this clone's HEAD started, and waits for them if necessary. It says
    why other workflows did not start. If there is no such push, watches the repository's active run.

    Exits with 0 if every run succeeds, 5 if none has started, and 1 otherwise. Ctrl-C stops watching but does not
    cancel the run. With --json, prints the run as one object per line whenever it changes.
    """
    exit_codes: dict[str, int] = {}
    for client, target in _select_runs(socket, as_json, wait_s) if run is None else [find_run(socket, run)]:
        exit_code = exit_codes[_format_name(target)] = _watch_target(client, target, as_json, until_final)
        if exit_code == EXIT_INTERRUPTED:
            context.exit(exit_code)
    failed = [name for name, exit_code in exit_codes.items() if exit_code]
    if failed and len(exit_codes) > 1:
        print_message(flatten_line(f"{len(failed)} of {len(exit_codes)} runs did not succeed: {', '.join(failed)}"))
    context.exit(max(exit_codes.values()))


def _watch_target(client: Client, target: RunOrExecutionDocument, as_json: bool, until_final: bool) -> int:
    if is_execution(target):
        return watch_execution(client, target["id"], as_json)
    if until_final and target.get("finality") == "unsupported" and "folder" not in target:
        raise UserError(
            "this run cannot become final, because a machine ran an older release when it was submitted",
            "rerun it, or omit --final",
        )
    return watch_run(client, target["run"], as_json, until_final=until_final)


def _select_runs(
    socket: Path | None, as_json: bool, wait_s: float | None
) -> Iterator[tuple[Client, RunOrExecutionDocument]]:
    """Yield the runs of the pushed HEAD, or else the active run. Raise NotFound if there are none."""
    from coterie.cli.local.local_client import LocalClient  # Not needed by `coterie run`.
    from coterie.cli.runs.clone import find_clone
    from coterie.cli.runs.head_runs import HeadRuns
    from coterie.cli.runs.reasons import format_trigger

    local = LocalClient()
    running: list[tuple[Client, RunOrExecutionDocument]] = [
        (local, document) for document in local.list_newest(SEARCH_LIMIT) if _is_active(document)
    ]
    client = get_client(socket)
    try:
        daemon_runs: list[RunOrExecutionDocument] = [
            *client.runs(SEARCH_LIMIT)["runs"],
            *client.executions(SEARCH_LIMIT),
        ]
        running += [(client, document) for document in daemon_runs if _is_active(document)]
    except DaemonNotRunning:
        if not running:
            raise
    else:
        if (clone := find_clone()) is not None:
            head_runs = HeadRuns(client, clone)
            foreign = head_runs.list_foreign_runs()
            running = [item for item in running if get_target_id(item[1]) not in foreign]
            if rows := head_runs.find({get_target_id(document) for _, document in running}, wait_s):
                for row in head_runs.follow(rows):
                    place = "" if head_runs.is_own(row) else f" in {row['repository']}"
                    print_message(flatten_line(f"{format_run_name(row)}: {format_trigger(row)}{place}"))
                    yield client, client.run(row["run"])
                return
    yield _choose_active_run(running, as_json)


def _choose_active_run(
    running: Sequence[tuple[Client, RunOrExecutionDocument]], as_json: bool
) -> tuple[Client, RunOrExecutionDocument]:
    """Return the active run, prompting if there are several.

    Raise NotFound if there is none, and UserError if there are several and prompting is impossible.
    """
    if not running:
        raise NotFound("no runs are in progress", "to see the finished runs: coterie list")
    if len(running) == 1:
        print_message(flatten_line(f"watching the run in progress, {_format_name(running[0][1])}"))
        return running[0]
    if as_json or not is_interactive():
        names = ", ".join(_format_name(document) for _, document in running)
        raise UserError(f"{len(running)} runs are in progress: {names}", "specify one: coterie watch RUN")
    for number, (_, document) in enumerate(running, 1):
        print_message(f"{number}  {_format_name(document)}, {format_age(get_creation_time(document))}")
    chosen: int = click.prompt("Select a run", type=click.IntRange(1, len(running)), default=1, err=True)
    return running[chosen - 1]


def is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _is_active(document: RunOrExecutionDocument) -> bool:
    return document["status"] in ACTIVE_STATUSES


def _format_name(document: RunOrExecutionDocument) -> str:
    return f"{shorten_run_id(get_target_id(document))} ({document['workflow']})"


def _report_detached(subject: str, run: str) -> int:
    """After Ctrl-C, explain that the run continues and how to cancel it."""
    name = shorten_run_id(run)
    print_message(f"{subject} continues; to watch it again: coterie watch {name}")
    print_message(f"to cancel it: coterie cancel {name}")
    return EXIT_INTERRUPTED


def _can_draw() -> bool:
    return sys.stdout.isatty() and os.environ.get("TERM") != "dumb"


def watch_run(client: Client, run: str, as_json: bool, final_only: bool = False, until_final: bool = False) -> int:
    """Show a run until it finishes and return the exit code. Ctrl-C does not cancel the run."""
    try:
        code = show_run(client, run, as_json, final_only, until_final)
    except KeyboardInterrupt:
        return _report_detached("the run", run)
    document = client.run(run) if code == EXIT_FAILED else None
    if document and (counterpart := document.get("duplicate_of")):
        print_message(f"this run is a duplicate; the run that counts is {shorten_run_id(counterpart)}")
        return watch_run(client, counterpart, as_json, final_only, until_final)
    if document and not as_json:
        if failed := list_failed_jobs(document):
            print_message(f"to see the logs: coterie logs {shorten_run_id(run)} --log-failed")
        if should_suggest_rerun(document):
            print_message(f"to rerun the {'failed' if failed else 'cancelled'} jobs: {format_rerun_command(document)}")
    return code


def show_run(client: Client, run: str, as_json: bool, final_only: bool, until_final: bool = False) -> int:
    """Show a run until it finishes, then its failures, and return the exit code.

    With `as_json` and `final_only`, print only the last document.
    """
    follower = RunFollower(client, run, until_final)
    if as_json:
        states = _iter_states(follower)
        final = _print_states(deque(states, maxlen=1) if final_only else states, final_only)
    elif _can_draw():
        from coterie.cli.render.live import watch_run_live

        final = watch_run_live(client, follower)
    else:
        final = _print_run_lines(client, follower)
    if not as_json:
        print_omissions(final)
    if final.get("cancelled_by") and not as_json:
        print_message(flatten_line(format_cancellation(final, map_peer_names(client.members()))))
    if final.get("finality") == "provisional" and not as_json:
        print_message(f"provisional: {flatten_line(final['finality_note'])}")
        print_message(f"to wait for the final result: coterie watch {shorten_run_id(run)} --final")
    if final["status"] != "success" and has_internal_jobs(final) and not as_json:
        print_list_status(final, map_peer_names(client.members()))
    elif final["status"] != "success" and list_failed_jobs(final) and not as_json:
        jobs = client.run_steps(final["run"])["jobs"]
        print_steps(final, jobs, everything=False)
        print_failures(fetch_failed_steps(client, final, jobs), map_job_names(final))
        print_tests(format_tests(final, jobs, fetch_test_histories(client, final, jobs)))
    return 0 if final["status"] == "success" else EXIT_FAILED


def _iter_states(follower: RunFollower) -> Iterator[RunDocument]:
    seen = 0
    while True:
        seen, run = follower.wait_for_change(seen, POLL_INTERVAL_S)
        yield run
        if follower.is_finished(run):
            return


def _print_states(states: Iterable[State], final_only: bool) -> State:
    """Print each new state, or only the final one, and return the final state."""
    previous: State | None = None
    for state in states:
        if state != previous and (not final_only or state["status"] in RUN_FINISHED | FINISHED_STATUSES):
            print_json(state)
        previous = state
    return _require_state(previous)


def _print_run_lines(client: Client, follower: RunFollower) -> RunDocument:
    """Print a line for each state change of a job."""
    printed, explained, steps = dict[str, str](), set[str](), list[JobStepsDocument]()
    names = map_peer_names(client.members())
    run, last_note = follower.run, ""
    for run in _iter_states(follower):
        if run.get("missing_voters") and run["finality_note"] != last_note and not follower.is_finished(run):
            print_message(flatten_line(last_note := run["finality_note"]))
        if (failed := {job["id"] for job in list_failed_jobs(run)}) != explained:
            explained, steps = failed, client.run_steps(run["run"])["jobs"]
        for job in sanitize_document(merge_map_jobs(explain_failures(run, steps))):
            if job["peer"] and job["peer"] not in names:
                names = {**names, **_fetch_peer_names(client)}
            line = format_job_line(job, names)
            if printed.get(job["id"]) != line:
                printed[job["id"]] = line
                print_text(f"{name_job(job)}: {line}")
    elapsed = format_duration(seconds_between(run["submitted_at"], run["ended_at"]))
    print_text(f"{run['run']}: {get_run_conclusion(run)}{format_finality(run)} after {elapsed}")
    return run


def format_job_line(job: JobDocument, names: dict[str, str]) -> str:
    """Describe a job's state in one line."""
    placed = job["status"] not in ("waiting", "queued", "skipped") and job["peer"]
    state = f"{job['status']} on {format_job_peer(job, names)}" if placed else job["status"]
    note = get_first_line(format_job_note(job))
    return format_state_line(state, job["attempt"], format_run_time(job) if job["ended_at"] else "", note)


def _fetch_peer_names(client: Client) -> dict[str, str]:
    try:
        return map_peer_names(client.members())
    except UserError:
        return {}  # the event stream will report a disconnected daemon


def watch_execution(client: Client, execution: str, as_json: bool, final_only: bool = False) -> int:
    """Show an execution until it finishes and return the exit code. Ctrl-C does not cancel it."""
    try:
        final = show_execution(DaemonSource(client, execution), as_json, final_only)
    except KeyboardInterrupt:
        return _report_detached("the execution", execution)
    return 0 if final["status"] == "completed" else EXIT_FAILED


def show_execution(
    source: ExecutionSource, as_json: bool, final_only: bool, on_ask: InputHandler | None = None
) -> ExecutionDocument:
    """Show an execution until it finishes, and return its final state.

    With `as_json` and `final_only`, print only the final document. `on_ask` is called to answer each new input request.
    Without it, the command that answers the request is printed.
    """
    if as_json:
        return _print_states(_iter_execution_states(source, on_ask), final_only)
    if _can_draw():
        from coterie.cli.render.live import watch_execution_live

        return watch_execution_live(source, on_ask)
    return _print_execution_lines(source, on_ask)


def _iter_execution_states(source: ExecutionSource, on_ask: InputHandler | None) -> Iterator[ExecutionDocument]:
    prompted = set[str]()
    for event, document in source.events():
        if event == "execution":
            for ask in collect_new_input_requests(document, prompted):
                if on_ask is not None:
                    on_ask(ask)
            yield document


def _print_execution_lines(source: ExecutionSource, on_ask: InputHandler | None) -> ExecutionDocument:
    """Print a line for each state change of a step."""
    printed = dict[str, str]()
    prompted = set[str]()
    last: ExecutionDocument | None = None
    for event, document in source.events():
        if event == "step":
            _print_step_change(document, printed)
        elif event == "execution":
            if last is None:
                _print_started_steps(source, printed)
            for ask in collect_new_input_requests(document, prompted):
                _handle_input_request(document, ask, on_ask)
            last = document
        elif event == "line":
            print_text(f"{document['step']} | {format_log_line(document['text']) or ''}")
    final = _require_state(last)
    reason = f": {get_first_line(final['reason'])}" if final["reason"] else ""
    elapsed = f" after {format_run_time(final)}" if final["started_at"] else ""
    print_text(f"{final['id']}: {final['status']}{elapsed}, {format_step_progress(final['counts'])}{reason}")
    return final


def _print_step_change(step: ExecutionStepDocument, printed: dict[str, str]) -> None:
    line = format_step_line(step)
    if printed.get(step["id"]) != line and not (step["state"] in WAITING and not step["attempt"]):
        printed[step["id"]] = line
        print_text(f"{step['id']}: {line}")


def _print_started_steps(source: ExecutionSource, printed: dict[str, str]) -> None:
    """Print the steps that started before the watch command did."""
    started = [step for step in source.steps() if step["state"] in STARTED_STATES]
    for step in islice(started, STARTED_SHOWN_MAX):
        _print_step_change(step, printed)
    if len(started) > STARTED_SHOWN_MAX:
        print_text(f"... and {len(started) - STARTED_SHOWN_MAX} more started steps")


def _handle_input_request(execution: ExecutionDocument, ask: AskDocument, on_ask: InputHandler | None) -> None:
    if on_ask is not None:
        print_text(f"{ask['step']}: waiting for input: {format_input_request(ask)}")
        on_ask(ask)
        return
    print_text(
        f"{ask['step']}: waiting for input: {format_input_request(ask)}; to answer: "
        f"{format_answer_command(execution, ask)}"
    )


def _require_state(execution: State | None) -> State:
    if execution is None:
        raise StreamEnded("the daemon sent no state for the execution", "check the daemon's log, or try again")
    return execution
