"""The content of a notification: the run, and each failed job with its error or last lines of output."""

import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from coterie.cluster.diagnosis.failures import JobFailure, diagnose_failure, extract_step_output, find_failed_jobs
from coterie.cluster.interface import Daemon
from coterie.cluster.view_builders import RUN_CHARS_SHOWN
from coterie.cluster.views import RunView
from coterie.formats.humanize import truncate_to_fit
from coterie.formats.lines import BIDI_CONTROLS, TERMINAL_CONTROLS
from coterie.monitoring.notifications.notification import JOBS_MAX, ChangeSummary, FailedJob
from coterie.monitoring.notifications.result_changes import ResultChange
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId

LINES_MAX: Final = 8
LINE_CHARS_MAX: Final = 300
TEXT_CHARS_MAX: Final = 500
STEP_CHARS_MAX: Final = 60
"""The limit for step names. An unnamed step is named after its script, which can be long."""
LOG_WAIT_S: Final = 5.0
"""The timeout for fetching a log from another machine. After that, the notification is sent without log lines."""
LOG_TAIL_BYTES: Final = 64 * 1024
"""The number of bytes at the end of a log that are searched."""
_LOG_MARKER: Final = re.compile(r"##\[\w+\]")
_CONTROL_SEQUENCES: Final = re.compile(f"{TERMINAL_CONTROLS}|{BIDI_CONTROLS}")


@dataclass(frozen=True, slots=True)
class ChangeSummarizer:
    """A builder of summaries from the runs of `daemon`."""

    daemon: Daemon
    get_member_name: Callable[[PeerId], str]

    async def summarize(self, change: ResultChange) -> ChangeSummary:
        """Summarize a change of result. Raise UserError if the run has been pruned."""
        run = self.daemon.run(change.run)
        failed = find_failed_jobs(run) if change.result == "failed" else []
        steps = await self.daemon.fetch_steps(run.run, summaries=False) if failed else ()
        short_id = run.run[:RUN_CHARS_SHOWN]
        return ChangeSummary(
            result=change.result,
            title=sanitize_line(run.workflow),
            workflow=sanitize_line(change.subject.workflow),
            repository=sanitize_line(change.subject.repository),
            ref=sanitize_line(change.subject.ref),
            event=sanitize_line(run.event),
            run=run.run,
            ended_at=run.ended_at,
            command=f"coterie status {short_id}",
            jobs=tuple([await self._summarize_job(run, diagnose_failure(job, steps)) for job in failed[:JOBS_MAX]]),
            jobs_left_out=max(0, len(failed) - JOBS_MAX),
        )

    async def _summarize_job(self, run: RunView, failure: JobFailure) -> FailedJob:
        job = failure.job
        lines = await self._read_last_lines(run, failure) if failure.step is not None and failure.error is None else ()
        name = sanitize_line(job.id)
        return FailedJob(
            job=name,
            machine=sanitize_line(self.get_member_name(PeerId(job.peer))) if job.peer else "",
            step=truncate_to_fit(sanitize_line(failure.step_name), STEP_CHARS_MAX),
            reason=sanitize_line(failure.message),
            file=sanitize_line(failure.file),
            line=failure.line,
            lines=lines,
            command=f"coterie logs {run.run[:RUN_CHARS_SHOWN]} {shlex.quote(name)}",
        )

    async def _read_last_lines(self, run: RunView, failure: JobFailure) -> tuple[str, ...]:
        log = bytearray()
        with trio.move_on_after(LOG_WAIT_S):
            try:
                async with self.daemon.open_log(run.run, failure.job.id, None, -LOG_TAIL_BYTES, follow=False) as chunks:
                    async for chunk in chunks:
                        log += chunk
            except UserError:
                return ()  # the log's holder is offline; `coterie logs` reports the details
        output = extract_step_output(run, failure, log.decode(errors="replace").split("\n"))
        lines = [
            truncate_to_fit(_LOG_MARKER.sub("", strip_control_characters(line), count=1), LINE_CHARS_MAX)
            for line in output
        ]
        lines = [line for line in lines if line.strip() and line != failure.message]
        return tuple(lines[-LINES_MAX:])


def strip_control_characters(text: str) -> str:
    """Remove terminal escape sequences and bidirectional controls, and replace unpaired surrogates."""
    return _CONTROL_SEQUENCES.sub("", text).encode("utf-8", "replace").decode()


def sanitize_line(text: str) -> str:
    """Convert text to a single printable line, truncating it if necessary."""
    return truncate_to_fit(" ".join(strip_control_characters(text).split()), TEXT_CHARS_MAX)
