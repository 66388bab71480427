"""The content of a notification: the run, and each failed job with its error or last lines of output."""

import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from coterie.cluster.diagnosis.failures import JobFailure, diagnose_failure, extract_step_output, find_failed_jobs
from coterie.cluster.interface import Daemon
from coterie.cluster.view_building import RUN_CHARS_SHOWN
from coterie.cluster.views import RunView
from coterie.formats.humanize import shortened
from coterie.formats.lines import COMMANDS, DIRECTIONS
from coterie.monitoring.notifications.notification import JOBS_MAX, FailedJob, ToldChange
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
END_BYTES: Final = 64 * 1024
"""The number of bytes at the end of a log that are searched."""
_MARK: Final = re.compile(r"##\[\w+\]")
_NO_TEXT: Final = re.compile(f"{COMMANDS}|{DIRECTIONS}")


@dataclass(frozen=True, slots=True)
class Explainer:
    """A builder of summaries from the runs of `daemon`."""

    daemon: Daemon
    name_of: Callable[[PeerId], str]

    async def explained(self, change: ResultChange) -> ToldChange:
        """Summarize a change of result. Raise UserError if the run has been pruned."""
        run = self.daemon.run(change.run)
        failed = find_failed_jobs(run) if change.result == "failed" else []
        steps = await self.daemon.steps(run.run, summaries=False) if failed else ()
        short_id = run.run[:RUN_CHARS_SHOWN]
        return ToldChange(
            result=change.result,
            title=one_line(run.workflow),
            workflow=one_line(change.subject.workflow),
            repository=one_line(change.subject.repository),
            ref=one_line(change.subject.ref),
            event=one_line(run.event),
            run=run.run,
            ended_at=run.ended_at,
            command=f"coterie status {short_id}",
            jobs=tuple([await self._job(run, diagnose_failure(job, steps)) for job in failed[:JOBS_MAX]]),
            jobs_left_out=max(0, len(failed) - JOBS_MAX),
        )

    async def _job(self, run: RunView, failure: JobFailure) -> FailedJob:
        job = failure.job
        lines = await self._last_lines(run, failure) if failure.step is not None and failure.error is None else ()
        name = one_line(job.id)
        return FailedJob(
            job=name,
            machine=one_line(self.name_of(PeerId(job.peer))) if job.peer else "",
            step=shortened(one_line(failure.step_name), STEP_CHARS_MAX),
            reason=one_line(failure.message),
            file=one_line(failure.file),
            line=failure.line,
            lines=lines,
            command=f"coterie logs {run.run[:RUN_CHARS_SHOWN]} {shlex.quote(name)}",
        )

    async def _last_lines(self, run: RunView, failure: JobFailure) -> tuple[str, ...]:
        log = bytearray()
        with trio.move_on_after(LOG_WAIT_S):
            try:
                async with self.daemon.logs(run.run, failure.job.id, None, -END_BYTES, follow=False) as chunks:
                    async for chunk in chunks:
                        log += chunk
            except UserError:
                return ()  # the log's holder is offline; `coterie logs` reports the details
        output = extract_step_output(run, failure, log.decode(errors="replace").split("\n"))
        lines = [shortened(_MARK.sub("", plain(line), count=1), LINE_CHARS_MAX) for line in output]
        lines = [line for line in lines if line.strip() and line != failure.message]
        return tuple(lines[-LINES_MAX:])


def plain(text: str) -> str:
    """Remove terminal escape sequences and bidirectional controls, and replace unpaired surrogates."""
    return _NO_TEXT.sub("", text).encode("utf-8", "replace").decode()


def one_line(text: str) -> str:
    """Convert text to a single printable line, truncating it if necessary."""
    return shortened(" ".join(plain(text).split()), TEXT_CHARS_MAX)
