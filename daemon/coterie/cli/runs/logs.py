"""`coterie workflow logs` and `summary`: the output and step summaries of runs and executions."""

import threading
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple, Protocol

import click

from coterie.cli.options import (
    daemon_options,
    log_failed_option,
    reject_options,
    text_argument,
    web_option,
)
from coterie.cli.render.execution_table import STEP_FINISHED
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.lists import find_list, has_internal_jobs
from coterie.cli.render.log_blocks import LogPrinter, make_log_printer, split_blocks
from coterie.cli.render.log_text import join_summaries, print_markdown
from coterie.cli.render.output import print_json, print_message
from coterie.cli.render.terminal_text import flatten_line, visible_width
from coterie.cli.runs.command_logs import LogFilter, WorkLogs, find_failed_items, may_lack_log, print_selected
from coterie.cli.runs.follow import (
    JOB_FINISHED,
    POLL_INTERVAL_S,
    RUN_FINISHED,
    DaemonSource,
    ExecutionFollower,
    RunFollower,
)
from coterie.cli.runs.newest import newest_run_argument
from coterie.cli.runs.pages import open_run_page
from coterie.cli.runs.targets import find_job, find_jobs, find_run, is_execution
from coterie.client.calls.client import Client, RequestRejected
from coterie.client.calls.client_executions import FINISHED_STATUSES
from coterie.formats.documents import (
    ExecutionDocument,
    ExecutionStepDocument,
    JobDocument,
    RunDocument,
    RunOrExecutionDocument,
)
from coterie_protocols.errors import TryLater, UserError

FOLLOWED_MAX = 32  # logs that are followed concurrently
RETRY_S = 0.5  # retry interval while the peer has not opened the log yet
NOT_FOUND = 5
TRANSIENT_EXIT_CODES = (NOT_FOUND, 75)  # not-found and try-later


@click.command("logs", epilog="Example:  coterie workflow logs 3fk2 build -f")
@daemon_options
@newest_run_argument
@text_argument("job", required=False)
@click.option("-f", "--follow", is_flag=True, help="Stream the logs until the jobs finish.")
@click.option("--attempt", type=click.IntRange(1), help="Show this attempt  [default: the accepted or latest one]")
@click.option("-t", "--timestamps", is_flag=True, help="Show timestamps, and the lines that a terminal folds.")
@click.option(
    "--item", "items", type=click.IntRange(0), multiple=True, metavar="N", help="Show only this item (repeatable)."
)
@click.option("--all", "everything", is_flag=True, help="Also show the internal lines of a command, a list or a map.")
@log_failed_option
@web_option
def logs(
    socket: Path | None,
    as_json: bool,
    run: str,
    job: str | None,
    follow: bool,
    attempt: int | None,
    timestamps: bool,
    items: tuple[int, ...],
    everything: bool,
    log_failed: bool,
    web: bool,
) -> None:
    """Print the logs of JOB in RUN, or of all its jobs.

    For a command, a list or a map, prints only its own messages, each after the number of its item. `coterie output`
    has a command's standard output.

    JOB can be a short name: `test` selects every job of that matrix, and `3.12` selects `test (3.12)`. For an
    execution, JOB is a step. If there are several jobs, each line is prefixed with its job's name.

    GitHub's log markers are shown as headings. With --json, prints one object per line (coterie.log/1) and keeps
    the markers.
    """
    if attempt is not None and job is None:
        raise UserError("--attempt needs a JOB", f"{click.get_current_context().command_path} RUN JOB --attempt N")
    if log_failed and (follow or attempt):
        reject_options({"follow" if follow else "attempt"}, "whole logs, not to --log-failed")
    client, document = find_run(socket, run)
    if web:
        open_run_page(client, document, job, as_json)
        return
    is_raw = everything or as_json or job is not None
    if items:
        _require_list(document, is_raw=is_raw)
    if not is_execution(document) and has_internal_jobs(document) and not is_raw and (items or not log_failed):
        _print_own_messages(client, document, items or None, follow=follow, timestamps=timestamps)
        return
    if log_failed:
        print_failed_logs(client, document, job, as_json, timestamps)
        return
    if is_execution(document):
        if "folder" in document:  # a local run, which prints to its own terminal
            follow = False
            if job is None and document["status"] == "running":
                raise TryLater(
                    "the execution is still running, so only one step's log can be read at a time", "specify the STEP"
                )
        print_logs(StepLogSource(client, document), job, attempt, follow, as_json, timestamps)
        return
    names = [] if job is None else [find_job(document, job)] if attempt else find_jobs(document, job)
    source = JobLogSource(client, document, selected=names)
    print_logs(source, names[0] if len(names) == 1 else None, attempt, follow, as_json, timestamps)


def _require_list(document: RunOrExecutionDocument, *, is_raw: bool) -> None:
    if is_raw:
        raise UserError("--item cannot be combined with JOB, --all or --json", "omit them")
    if is_execution(document) or find_list(document) is None:
        raise UserError("--item applies only to a run that is one list or one map", "omit it")


def _print_own_messages(
    client: Client, run: RunDocument, items: Container[int] | None, *, follow: bool, timestamps: bool
) -> None:
    logs = WorkLogs(client, run)
    if follow and not run["ended_at"]:
        get_filter = cache(lambda job: LogFilter(run, logs.find_machine(job), items, timestamps=timestamps))
        _follow_all(JobLogSource(client, run), lambda job, block: print_selected(get_filter(job), block))
        return
    count = 0
    for machine, log in logs:
        log_filter = LogFilter(run, machine, items, timestamps=timestamps)
        count += sum(print_selected(log_filter, block) for block in log)
    for gap in logs.list_gaps():
        print_message(gap)
    if logs.exit_code:
        raise SystemExit(logs.exit_code)
    if not count and items:
        print_message("that item has written no messages, or has not run in this attempt")
    elif not count:
        output = f"; for the output: coterie output {shorten_run_id(run['run'])}" if run.get("is_command") else ""
        print_message(f"there are no messages{output}")


def print_failed_logs(
    client: Client, document: RunOrExecutionDocument, job: str | None, as_json: bool, timestamps: bool
) -> None:
    """Print the logs of the failed steps of a run or an execution, or only those of `job`."""
    from coterie.cli.runs.failed_logs import print_failed_steps
    from coterie.cluster.diagnosis.failures import list_culprits

    if is_execution(document):
        steps = (step for step in client.all_steps(document["id"]) if job in (None, step["id"]))
        parts = _index_steps(step for step in steps if step["state"] == "failed")
        if not parts:
            print_message("no step has failed")
        show = make_log_printer(document["id"], as_json, timestamps, _measure_names(parts))
        _print_all(StepLogSource(client, document), parts, show)
        return
    entry = find_list(document)
    if entry is not None and entry["failed"] and job is None and not as_json:
        items = find_failed_items(WorkLogs(client, document))
        _print_own_messages(client, document, items, follow=False, timestamps=timestamps)
        return
    names = [failed["id"] for failed in list_culprits(document)] if job is None else find_jobs(document, job)
    show = make_log_printer(document["run"], as_json, timestamps, _measure_names(names))
    if exit_code := print_failed_steps(client, document, names, show):
        raise SystemExit(exit_code)


def _measure_names(names: Iterable[str]) -> int:
    return max((visible_width(flatten_line(name)) for name in names), default=0)


@click.command("summary", epilog="Example:  coterie workflow summary 3fk2 > summary.md")
@daemon_options
@newest_run_argument
@text_argument("job", required=False)
def summary(socket: Path | None, as_json: bool, run: str, job: str | None) -> None:
    """Show the GITHUB_STEP_SUMMARY of RUN, or of one JOB.

    The Markdown is rendered in a terminal, and printed as is otherwise.
    """
    client, document = find_run(socket, run)
    if is_execution(document):
        raise UserError("only runs of GitHub Actions workflows have summaries", "see: coterie workflow status")
    selected = None if job is None else find_jobs(document, job)
    response = client.run_steps(document["run"], summaries=True)
    jobs = [entry for entry in response["jobs"] if selected is None or entry["id"] in selected]
    if as_json:
        print_json({**response, "jobs": jobs})
        return
    for entry in jobs:
        if entry["missing"]:
            print_message(f"{entry['id']}: {entry['missing']}")
    summaries = {entry["id"]: [step["summary"] or "" for step in entry["steps"]] for entry in jobs}
    text = join_summaries(summaries, named=len(jobs) > 1)
    if text:
        print_markdown(text)
    elif not any(entry["missing"] for entry in jobs):
        print_message("no step wrote a summary")


class LoggedPart(NamedTuple):
    """A job or a step.

    `attempt` is the number of its latest attempt, or 0 before the first. `started` is false while it waits for an
    attempt, which may be a retry.
    """

    attempt: int
    started: bool
    finished: bool
    may_lack_log: Callable[[RequestRejected], bool] = lambda _: False
    """Whether an error only means that it has ended without a log."""


LoggedParts = Mapping[str, LoggedPart]
"""Jobs or steps by ID."""


class LogSource(Protocol):
    """The logs of one run or execution.

    When all logs are printed, errors with an exit code in `ignored_exit_codes` are not reported.
    """

    id: str
    ignored_exit_codes: Collection[int]

    def get_parts(self) -> LoggedParts:
        """Return the current jobs or steps."""
        ...

    def wait_for_change(self, seen: int, timeout_s: float) -> tuple[int, LoggedParts, bool]:
        """Wait up to `timeout_s` for a version after `seen`, and return (version, parts, finished)."""
        ...

    def read(self, part: str, attempt: int | None, follow: bool, offset: int = 0) -> Iterable[bytes]:
        """Return a log in chunks, starting at byte `offset`. With `follow`, continue until the attempt finishes.

        The daemon rejects the request if the log is unavailable.
        """
        ...


class JobLogSource:
    """The logs of a run's jobs, or of only the `selected` ones."""

    ignored_exit_codes: Collection[int] = ()

    def __init__(
        self, client: Client, run: RunDocument, follower: RunFollower | None = None, selected: Collection[str] = ()
    ) -> None:
        self._selected = selected
        self.id = run["run"]
        self._client = client
        self._run = run
        self._follower = follower

    def get_parts(self) -> LoggedParts:
        """Return the jobs as of when the run was fetched."""
        return _index_jobs(self._run, self._selected)

    def wait_for_change(self, seen: int, timeout_s: float) -> tuple[int, LoggedParts, bool]:
        """Wait for the jobs to change. Raise the UserError that ended the event stream."""
        self._follower = self._follower or RunFollower(self._client, self.id)
        seen, run = self._follower.wait_for_change(seen, timeout_s)
        return seen, _index_jobs(run, self._selected), run["status"] in RUN_FINISHED

    def read(self, part: str, attempt: int | None, follow: bool, offset: int = 0) -> Iterable[bytes]:
        """Read a job's log from the peer that has it."""
        return self._client.log(self.id, part, attempt, follow, offset)


class StepLogSource:
    """The logs of an execution's steps. Most steps produce no output and have no log."""

    ignored_exit_codes: Collection[int] = (NOT_FOUND,)

    def __init__(self, client: Client, execution: ExecutionDocument) -> None:
        self.id = execution["id"]
        self._client = client
        self._follower: ExecutionFollower | None = None

    def get_parts(self) -> LoggedParts:
        return _index_steps(self._client.all_steps(self.id))

    def wait_for_change(self, seen: int, timeout_s: float) -> tuple[int, LoggedParts, bool]:
        """Wait for the steps to change. Very large executions report only some of their steps.

        Raise the UserError that ended the event stream.
        """
        self._follower = self._follower or ExecutionFollower(DaemonSource(self._client, self.id))
        seen, execution, steps = self._follower.wait_for_change(seen, timeout_s)
        return seen, _index_steps(steps), execution is not None and execution["status"] in FINISHED_STATUSES

    def read(self, part: str, attempt: int | None, follow: bool, offset: int = 0) -> Iterable[bytes]:
        """Read a step's log from the daemon, or from a local run's directory."""
        return self._client.step_log(self.id, part, attempt, follow, offset)


def _index_jobs(run: RunDocument, selected: Collection[str]) -> LoggedParts:
    jobs = (job for job in run["jobs"] if not selected or job["id"] in selected)
    parts = ((job, _make_part(_find_latest_attempt(job), job["status"], JOB_FINISHED)) for job in jobs)
    return {job["id"]: part._replace(may_lack_log=partial(may_lack_log, run, job)) for job, part in parts}


def _find_latest_attempt(job: JobDocument) -> int:
    """A job's `attempt` does not count one that was lost or released."""
    if job["attempt"] and (job["status"] == "running" or job["status"] in JOB_FINISHED):
        return job["attempt"]
    return max((attempt["attempt"] for attempt in job.get("attempts", ()) if attempt["superseded"]), default=0)


def _index_steps(steps: Iterable[ExecutionStepDocument]) -> LoggedParts:
    return {step["id"]: _make_part(step["attempt"], step["state"], STEP_FINISHED) for step in steps}


def _make_part(attempt: int, state: str, final_states: Collection[str]) -> LoggedPart:
    return LoggedPart(attempt, state == "running" or state in final_states, state in final_states)


def print_logs(
    logs: LogSource, part: str | None, attempt: int | None, follow: bool, as_json: bool, timestamps: bool
) -> None:
    """Print the log of one job or step, or all logs with name prefixes."""
    if part is None:
        parts = logs.get_parts()
        show = make_log_printer(logs.id, as_json, timestamps, _measure_names(parts))
        if follow:
            _follow_all(logs, show)
        else:
            _print_all(logs, parts, show)
        return
    show = make_log_printer(logs.id, as_json, timestamps, 0)
    if follow and attempt is None:
        blocks = _follow_blocks(logs, part)
    else:
        blocks = (block for _, block in split_blocks(logs.read(part, attempt, follow)))
    for block in blocks:
        show(part, block)


def follow_lines(logs: LogSource, part: str) -> Iterator[str]:
    """Yield the log lines of the current and any later attempts, until the job or step finishes."""
    return (line for block in _follow_blocks(logs, part) for line in block.split("\n"))


def _follow_blocks(logs: LogSource, part: str) -> Iterator[str]:
    """Yield blocks of a log as they arrive.

    If the log does not exist yet or its peer is unreachable, retry for as long as the job or step is running.
    """
    seen = attempt = last_read_attempt = offset = 0
    while True:
        seen, parts, finished = logs.wait_for_change(seen, RETRY_S)
        current = parts.get(part)
        if current is None:
            if finished:  # the job or step is untracked or does not exist; the daemon can tell which
                yield from (block for _, block in split_blocks(logs.read(part, None, False)))
                return
            continue
        finished = finished or current.finished
        if current.attempt > attempt:
            attempt, offset = current.attempt, 0
        if attempt > last_read_attempt and current.started:
            try:
                for position, block in split_blocks(logs.read(part, attempt, True, offset), offset):
                    offset = position  # the resume point if the stream breaks
                    yield block
                last_read_attempt, seen = attempt, 0  # recheck immediately
            except UserError as error:
                if error.exit_code not in TRANSIENT_EXIT_CODES or finished:
                    raise
        elif finished:
            return


def _follow_all(logs: LogSource, show: LogPrinter) -> None:
    """Stream all logs, each on its own thread."""
    slots = threading.Semaphore(FOLLOWED_MAX)
    readers: dict[str, threading.Thread] = {}

    def read(name: str) -> None:
        with slots:
            try:
                for block in _follow_blocks(logs, name):
                    show(name, block)
            except UserError as error:
                if error.exit_code not in logs.ignored_exit_codes:
                    print_message(f"{name}: {error.message}")

    seen, finished = 0, False
    while not finished:
        seen, parts, finished = logs.wait_for_change(seen, POLL_INTERVAL_S)
        for name, part in parts.items():
            if part.started and part.attempt and name not in readers:
                readers[name] = threading.Thread(target=read, args=(name,), daemon=True)
                readers[name].start()
    for reader in readers.values():
        reader.join()


def _print_all(logs: LogSource, parts: LoggedParts, show: LogPrinter) -> None:
    """Print all logs. If a log is unavailable, print the error, continue, and finally exit with that error's code."""
    exit_code = 0
    for name, part in parts.items():
        if not part.attempt:
            continue
        try:
            for _, block in split_blocks(logs.read(name, None if part.started else part.attempt, False)):
                show(name, block)
        except RequestRejected as error:
            if error.exit_code not in logs.ignored_exit_codes and not part.may_lack_log(error):
                print_message(f"{name}: {error.message}")
                exit_code = error.exit_code
    if exit_code:
        raise SystemExit(exit_code)
