"""`coterie workflow logs` and `summary`: what the jobs of a run, or the steps of an execution, printed and wrote."""

import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple, Protocol

import click

from coterie.cli.options import daemon_options, run_argument, text_argument
from coterie.cli.render.execution_table import STEP_ENDED
from coterie.cli.render.log_blocks import Print, blocks_of, printer
from coterie.cli.render.log_text import print_markdown, summaries_text
from coterie.cli.render.output import print_json, say
from coterie.cli.render.terminal_text import one_line, visible_width
from coterie.cli.workflow.follow import JOB_ENDED, LOOK_S, RUN_ENDED, DaemonSource, ExecutionFollower, RunFollower
from coterie.cli.workflow.targets import find_job, find_run, is_execution
from coterie.client.calls.client import Client, Refused
from coterie.client.calls.client_executions import ENDED
from coterie.formats.documents import ExecutionDocument, ExecutionStepDocument, RunDocument
from coterie_protocols.errors import TryLater, UserError

FOLLOWED_MAX = 32  # logs that are read at a time
RETRY_S = 0.5  # until a log shows up: its peer may be about to open it
NOT_FOUND = 5
PASSING = (NOT_FOUND, 75)  # not-found and try-later


@click.command("logs", epilog="Example:  coterie workflow logs 3fk2 build -f")
@daemon_options
@run_argument
@text_argument("job", required=False)
@click.option("-f", "--follow", is_flag=True, help="Go on until the jobs have ended.")
@click.option("--attempt", type=click.IntRange(1), help="An earlier try  [default: the one that counts]")
@click.option("-t", "--timestamps", is_flag=True, help="Print when each line was written.")
def logs(
    socket: Path | None, as_json: bool, run: str, job: str | None, follow: bool, attempt: int | None, timestamps: bool
) -> None:
    """Print the output of JOB in RUN, or of all its jobs. Of an execution the same for its steps.

    Without JOB each line follows its job's name. GitHub's markers are shown as headings; --json prints
    one object a line (coterie.log/1) and leaves them in.
    """
    if attempt is not None and job is None:
        raise UserError("--attempt needs a JOB", f"{click.get_current_context().command_path} RUN JOB --attempt N")
    client, document = find_run(socket, run)
    if is_execution(document):
        if "folder" in document:  # it ran, or runs, in a terminal of its own
            follow = False
            if job is None and document["status"] == "running":
                raise TryLater("it is still running, and only the output of one STEP can be read", "name the STEP")
        print_logs(StepLogSource(client, document), job, attempt, follow, as_json, timestamps)
        return
    name = None if job is None else find_job(document, job)
    print_logs(JobLogSource(client, document), name, attempt, follow, as_json, timestamps)


@click.command("summary", epilog="Example:  coterie workflow summary 3fk2 > summary.md")
@daemon_options
@run_argument
@text_argument("job", required=False)
def summary(socket: Path | None, as_json: bool, run: str, job: str | None) -> None:
    """Show what the steps of RUN, or of one JOB, wrote to GITHUB_STEP_SUMMARY.

    At a terminal the markdown is rendered; elsewhere it is printed as it is.
    """
    client, document = find_run(socket, run)
    if is_execution(document):
        raise UserError("only runs of GitHub Actions files have summaries", "see: coterie workflow status")
    wanted = None if job is None else find_job(document, job)
    answer = client.run_steps(document["run"], summaries=True)
    jobs = [each for each in answer["jobs"] if wanted in (None, each["id"])]
    if as_json:
        print_json({**answer, "jobs": jobs})
        return
    for each in jobs:
        if each["missing"]:
            say(f"{each['id']}: {each['missing']}")
    summaries = {each["id"]: [step["summary"] or "" for step in each["steps"]] for each in jobs}
    text = summaries_text(summaries, named=len(jobs) > 1)
    if text:
        print_markdown(text)
    else:
        say("the steps left no summary")


class LoggedPart(NamedTuple):
    """A job or a step. `attempt` is its newest, 0 before the first; `begun`: that may have a log."""

    attempt: int
    begun: bool
    ended: bool


LoggedParts = Mapping[str, LoggedPart]
"""The parts of a log, by id."""


class LogSource(Protocol):
    """The logs of one run or execution. Errors with the exit codes `unsaid` are no news where all are printed."""

    id: str
    unsaid: Collection[int]

    def parts(self) -> LoggedParts:
        """Its jobs or steps as they are now."""
        ...

    def after(self, seen: int, timeout_s: float) -> tuple[int, LoggedParts, bool]:
        """(version, parts, whether all is over) once there is a later version, or as it was after `timeout_s`."""
        ...

    def read(self, part: str, attempt: int | None, follow: bool, offset: int = 0) -> Iterable[bytes]:
        """A log in chunks, from byte `offset` on; with `follow` until the attempt ends. Raises Refused."""
        ...


class JobLogSource:
    """The logs of a run's jobs."""

    unsaid: Collection[int] = ()

    def __init__(self, client: Client, run: RunDocument, follower: RunFollower | None = None) -> None:
        self.id = run["run"]
        self._client = client
        self._run = run
        self._follower = follower

    def parts(self) -> LoggedParts:
        """Its jobs as they were when they were asked for."""
        return _jobs(self._run)

    def after(self, seen: int, timeout_s: float) -> tuple[int, LoggedParts, bool]:
        """Raises the UserError that ended the news."""
        self._follower = self._follower or RunFollower(self._client, self.id)
        seen, run = self._follower.after(seen, timeout_s)
        return seen, _jobs(run), run["status"] in RUN_ENDED

    def read(self, part: str, attempt: int | None, follow: bool, offset: int = 0) -> Iterable[bytes]:
        """Reads the log of a job from the peer that has it."""
        return self._client.log(self.id, part, attempt, follow, offset)


class StepLogSource:
    """The logs of an execution's steps. Most steps put nothing out, and have none."""

    unsaid: Collection[int] = (NOT_FOUND,)

    def __init__(self, client: Client, execution: ExecutionDocument) -> None:
        self.id = execution["id"]
        self._client = client
        self._follower: ExecutionFollower | None = None

    def parts(self) -> LoggedParts:
        """The steps of the execution."""
        return _steps(self._client.all_steps(self.id))

    def after(self, seen: int, timeout_s: float) -> tuple[int, LoggedParts, bool]:
        """Waits for news of the steps. Of very many not all are told. Raises the UserError that ended the news."""
        self._follower = self._follower or ExecutionFollower(DaemonSource(self._client, self.id))
        seen, execution, steps = self._follower.after(seen, timeout_s)
        return seen, _steps(steps), execution is not None and execution["status"] in ENDED

    def read(self, part: str, attempt: int | None, follow: bool, offset: int = 0) -> Iterable[bytes]:
        """Reads the log of a step from the daemon, or from the folder of `coterie run`."""
        return self._client.step_log(self.id, part, attempt, follow, offset)


def _jobs(run: RunDocument) -> LoggedParts:
    return {job["id"]: _part(job["attempt"], job["status"], JOB_ENDED) for job in run["jobs"]}


def _steps(steps: Iterable[ExecutionStepDocument]) -> LoggedParts:
    return {step["id"]: _part(step["attempt"], step["state"], STEP_ENDED) for step in steps}


def _part(attempt: int, state: str, ended: Collection[str]) -> LoggedPart:
    return LoggedPart(attempt, state == "running" or state in ended, state in ended)


def print_logs(
    logs: LogSource, part: str | None, attempt: int | None, follow: bool, as_json: bool, timestamps: bool
) -> None:
    """Prints the output of a job or step, or of all of them with their names."""
    if part is None:
        parts = logs.parts()
        width = max((visible_width(one_line(name)) for name in parts), default=0)
        show = printer(logs.id, as_json, timestamps, width)
        if follow:
            _follow_all(logs, show)
        else:
            _print_all(logs, parts, show)
        return
    show = printer(logs.id, as_json, timestamps, 0)
    if follow and attempt is None:
        blocks = _followed(logs, part)
    else:
        blocks = (block for _, block in blocks_of(logs.read(part, attempt, follow)))
    for block in blocks:
        show(part, block)


def followed_lines(logs: LogSource, part: str) -> Iterator[str]:
    """The lines of its attempts from the present one on, until it has ended."""
    return (line for block in _followed(logs, part) for line in block.split("\n"))


def _followed(logs: LogSource, part: str) -> Iterator[str]:
    """Follows a log by blocks, as they come.

    Where the log is not there yet, or its peer cannot be reached, it tries again as long as the job or step runs.
    """
    seen = attempt = read = offset = 0
    while True:
        seen, parts, over = logs.after(seen, RETRY_S)
        now = parts.get(part)
        if now is None:
            if over:  # one of very many, or none at all: the daemon knows
                yield from (block for _, block in blocks_of(logs.read(part, None, False)))
                return
            continue
        over = over or now.ended
        if now.attempt > attempt:
            attempt, offset = now.attempt, 0
        if attempt > read and now.begun:
            try:
                for position, block in blocks_of(logs.read(part, attempt, True, offset), offset):
                    offset = position  # where to go on if the stream breaks off
                    yield block
                read, seen = attempt, 0  # and look at once
            except UserError as error:
                if error.exit_code not in PASSING or over:
                    raise
        elif over:
            return


def _follow_all(logs: LogSource, show: Print) -> None:
    """Prints the logs as they grow. Each has a thread of its own, which ends with it."""
    room = threading.Semaphore(FOLLOWED_MAX)
    readers: dict[str, threading.Thread] = {}

    def read(name: str) -> None:
        with room:
            try:
                for block in _followed(logs, name):
                    show(name, block)
            except UserError as error:
                if error.exit_code not in logs.unsaid:
                    say(f"{name}: {error.message}")

    seen, over = 0, False
    while not over:
        seen, parts, over = logs.after(seen, LOOK_S)
        for name, part in parts.items():
            if part.begun and part.attempt and name not in readers:
                readers[name] = threading.Thread(target=read, args=(name,), daemon=True)
                readers[name].start()
    for reader in readers.values():
        reader.join()


def _print_all(logs: LogSource, parts: LoggedParts, show: Print) -> None:
    """Prints all logs. Those that cannot be had are reported at once, and by the exit code."""
    exit_code = 0
    for name, part in parts.items():
        if not part.begun or not part.attempt:
            continue
        try:
            for _, block in blocks_of(logs.read(name, None, False)):
                show(name, block)
        except Refused as error:
            if error.exit_code not in logs.unsaid:
                say(f"{name}: {error.message}")
                exit_code = error.exit_code
    if exit_code:
        raise SystemExit(exit_code)
