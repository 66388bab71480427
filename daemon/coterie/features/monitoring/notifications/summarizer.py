"""The content of a notification: the run, and each failed job with its error or last lines of output."""

import re
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import trio

from coterie.cluster.diagnosis.approvers import name_approver
from coterie.cluster.diagnosis.failures import JobFailure, diagnose_failure, extract_step_output, find_decisive_failures
from coterie.cluster.interface import RunViews
from coterie.cluster.overview.commits import CommitInfo, read_commit
from coterie.cluster.overview.run_index import parse_pull_request
from coterie.cluster.runs.rollbacks import is_rollback
from coterie.cluster.views import RUN_CHARS_SHOWN, RunView
from coterie.features.monitoring.notifications.notification import JOBS_MAX, ChangeSummary, FailedJob
from coterie.features.monitoring.notifications.result_changes import ResultChange, WorkflowSubject, build_subject
from coterie.formats.failure_summary import explain_failed_tests
from coterie.formats.humanize import format_names, truncate_to_fit
from coterie.formats.lines import strip_control_characters
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.people import name_forge_approver
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.workflow.planning.task_specs import strip_placeholder

LINES_MAX: Final = 8
TESTS_MAX: Final = 5
PAGE_LINES_MAX: Final = 40
"""The number of log lines per job in a pull request comment or behind a run link."""
LINE_CHARS_MAX: Final = 300
TEXT_CHARS_MAX: Final = 500
TITLE_CHARS_MAX: Final = 100
STEP_CHARS_MAX: Final = 60
"""The limit for step names. An unnamed step is named after its script, which can be long."""
LOG_WAIT_S: Final = 5.0
"""The timeout for fetching a log from another machine. After that, the notification is sent without log lines."""
LOG_BYTES_MAX: Final = 8 * 1024 * 1024
"""The longest log in which the lines of a concurrent step are found by number. Otherwise, only the tail is read."""
LOG_TAIL_BYTES: Final = 64 * 1024
"""The number of bytes at the end of a log that are searched."""
_LOG_MARKER: Final = re.compile(r"##\[\w+\]")


@dataclass(frozen=True, slots=True)
class RunDetails:
    """The source of the facts about a run that its view does not contain."""

    runs: RunQueries
    blobs: Blobs
    blob_fetcher: BlobFetcher
    get_url: Callable[[str], str]

    def get_subject(self, id_: RunId) -> WorkflowSubject:
        """Return the subject of a run. Raise NotFound if the run has been pruned."""
        run = self.runs.get(id_)
        if run is None or run.origin is None:
            raise NotFound(f"run {id_} not found")
        return build_subject(run.origin)

    def is_rollback(self, id_: RunId) -> bool:
        run = self.runs.get(id_)
        return run is not None and is_rollback(run, self.runs)

    async def fetch_commit(self, id_: RunId) -> CommitInfo:
        """Return the commit of a run, which is empty if no online member has the run's plan."""
        run = self.runs.get(id_)
        if run is None or run.submission is None:
            return CommitInfo()
        author = run.submission.header.author
        with trio.move_on_after(LOG_WAIT_S), suppress(UserError):
            await self.blob_fetcher.require((run.submission.op.plan,), (author,), member=author)
        return read_commit(self.blobs, run.submission.op.plan)


@dataclass(frozen=True, slots=True)
class ChangeSummarizer:
    """A builder of summaries from the runs of `daemon`."""

    daemon: RunViews
    get_member_name: Callable[[PeerId], str]
    details: RunDetails | None = None

    async def summarize_run(self, id_: RunId) -> ChangeSummary:
        """Summarize the failed jobs of any run, with more output than a message can hold. May raise UserError."""
        subject = self.details.get_subject(id_) if self.details else WorkflowSubject("", "", "", "")
        return await self.summarize(ResultChange(subject, id_, "failed"), is_detailed=True)

    async def summarize(self, change: ResultChange, *, is_detailed: bool = False) -> ChangeSummary:
        """Summarize a change of result. Raise UserError if the run has been pruned."""
        run = self.daemon.run(change.run)
        failed = find_decisive_failures(run) if change.result == "failed" else []
        waiting = [job for job in run.jobs if job.job == change.job and job.approvers]
        approvers = dict.fromkeys(peer for job in waiting for peer in job.approvers)
        named = [job.name for job in waiting if strip_placeholder(job.name) not in ("", strip_placeholder(job.id))]
        waiting_names = format_names(named) if named else ""
        commit = await self.details.fetch_commit(change.run) if self.details else CommitInfo()
        steps = await self.daemon.fetch_steps(run.run, summaries=False) if failed else ()
        short_id, asks_only_people = run.run[:RUN_CHARS_SHOWN], approvers and all(map(name_forge_approver, approvers))
        pull_request = commit.pull_request if run.event.startswith("pull_request") else 0
        return ChangeSummary(
            result=change.result,
            title=sanitize_line(run.workflow),
            workflow=sanitize_line(change.subject.workflow),
            repository=sanitize_line(change.subject.repository),
            ref=sanitize_line(change.subject.ref),
            event=sanitize_line(run.event),
            run=run.run,
            ended_at=run.ended_at,
            command=f"coterie {'approve' if change.job and not asks_only_people else 'status'} {short_id}",
            jobs=tuple(
                [await self._summarize_job(run, diagnose_failure(job, steps), is_detailed) for job in failed[:JOBS_MAX]]
            ),
            jobs_left_out=max(0, len(failed) - JOBS_MAX),
            is_provisional=run.finality == "provisional",
            is_rollback=self.details is not None and self.details.is_rollback(change.run),
            is_revision=change.is_revision,
            commit=sanitize_line(commit.head),
            commit_url=commit.url,
            pull_request_url=commit.pull_request_url,
            author=sanitize_line(commit.author),
            url=self.details.get_url(run.run) if self.details else "",
            waiting_job=sanitize_line(change.job),
            waiting_job_name=sanitize_line(waiting_names or change.job),
            approvers=tuple(sanitize_line(name_approver(entry, self.get_member_name)) for entry in approvers),
            person=run.person.login if run.person else "",
            pull_request=pull_request or parse_pull_request(change.subject.ref),
            pull_request_title=truncate_to_fit(sanitize_line(commit.title), TITLE_CHARS_MAX) if pull_request else "",
        )

    async def _summarize_job(self, run: RunView, failure: JobFailure, is_detailed: bool) -> FailedJob:
        job = failure.job
        has_output = failure.step is not None and (is_detailed or not (failure.error or failure.tests))
        lines = await self._read_lines(run, failure) if has_output else ()
        name = sanitize_line(job.id)
        tests = failure.tests.failures[:TESTS_MAX] if failure.tests else ()
        return FailedJob(
            job=name,
            name=sanitize_line(job.name) or name,
            machine=sanitize_line(self.get_member_name(PeerId(job.peer))) if job.peer else "",
            step=truncate_to_fit(sanitize_line(failure.step_name), STEP_CHARS_MAX),
            reason=sanitize_line(failure.message),
            file=sanitize_line(failure.file),
            line=failure.line,
            lines=lines[-(PAGE_LINES_MAX if is_detailed else LINES_MAX) :],
            command=f"coterie logs {run.run[:RUN_CHARS_SHOWN]} {shlex.quote(name)}",
            tests=tuple(sanitize_line(explain_failed_tests(1, test)) for test in tests),
            failed_tests=failure.tests.failed if failure.tests else 0,
        )

    async def _read_lines(self, run: RunView, failure: JobFailure) -> tuple[str, ...]:
        log, step = bytearray(), failure.step
        offset = 0 if step and step.line_ranges else -LOG_TAIL_BYTES  # lines are numbered from the start
        with trio.move_on_after(LOG_WAIT_S):
            try:
                async with self.daemon.open_log(run.run, failure.job.id, None, offset, follow=False) as chunks:
                    async for chunk in chunks:
                        log += chunk
                        if len(log) > LOG_BYTES_MAX:
                            break
            except UserError:
                return ()  # the log's holder is offline; `coterie logs` reports the details
        if step and step.line_ranges and len(log) > LOG_BYTES_MAX:
            by_time = replace(step, line_ranges=())
            steps = tuple(by_time if other is step else other for other in failure.steps)
            return await self._read_lines(run, replace(failure, step=by_time, steps=steps))
        output = extract_step_output(run, failure, log.decode(errors="replace").split("\n"))
        lines = [
            truncate_to_fit(_LOG_MARKER.sub("", strip_control_characters(line), count=1), LINE_CHARS_MAX)
            for line in output
        ]
        return tuple(line for line in lines if line.strip() and line != failure.message)


def sanitize_line(text: str) -> str:
    """Convert text to a single printable line, truncating it if necessary."""
    return truncate_to_fit(" ".join(strip_control_characters(text).split()), TEXT_CHARS_MAX)
