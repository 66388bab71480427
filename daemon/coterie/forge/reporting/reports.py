"""Tells how the jobs of a run went in the words of GitHub: states, descriptions, annotations and markdown."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Final, Literal
from urllib.parse import quote

from coterie.cluster.view_building import RUN_CHARS_SHOWN
from coterie.cluster.views import JobStepsView, JobView, RunView
from coterie.forge.hosts import Host
from coterie.formats.humanize import one_line
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.step_records import Annotation

JOBS_MAX: Final = 20
"""A run with more jobs is reported as a whole: GitHub takes 500 writes an hour."""
DESCRIPTION_CHARS_MAX: Final = 140
CONTEXT_CHARS_MAX: Final = 200
MARKDOWN_CHARS_MAX: Final = 60_000
"""GitHub takes 65,536."""
ANNOTATIONS_SHOWN_MAX: Final = 50
_PUSH: Final = re.compile(r"push/.*/([0-9a-f]{40}|[0-9a-f]{64})", re.DOTALL)

Outcome = Literal["pending", "success", "failure", "error"]
STATES: Final[Mapping[str, Outcome]] = {
    "success": "success",
    "skipped": "success",
    "failure": "failure",
    "cancelled": "error",
}


@dataclass(frozen=True, slots=True)
class Commit:
    """A commit and the workflow that ran for it. `repository` is owner/name."""

    host: str
    repository: str
    sha: str
    workflow: str

    @property
    def file(self) -> str:
        """The name of the workflow's file. Its title may be another for each run."""
        return self.workflow.rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class JobState:
    """The state of one job, or of a whole run with many jobs: then `job` is None."""

    context: str
    state: Outcome
    description: str
    job: JobView | None = None


def commit_of(run: Run, runs: RunQueries) -> Commit | None:
    """The commit whose push started a run, or the run that it repeats; None for all others."""
    first = runs.original(run)
    if first.submission is None or (occasion := first.submission.op.occasion) is None:
        return None
    facts, pushed = first.submission.op.facts, _PUSH.fullmatch(occasion.key)
    host, _, repository = (facts.repository if facts else "").partition("/")
    if not pushed or repository.count("/") != 1:
        return None
    return Commit(host, repository, pushed[1], occasion.workflow)


def reports_of(run: RunView, commit: Commit, names: Mapping[str, str]) -> tuple[JobState, ...]:
    """The reports on a run; `names` are those of the peers."""
    if len(run.jobs) <= JOBS_MAX:
        return tuple(_report_on_job(commit, job, names) for job in run.jobs)
    ended = sum(1 for job in run.jobs if job.status in STATES)
    told = f"{ended} of {len(run.jobs)} jobs have ended; coterie status {run.run[:RUN_CHARS_SHOWN]}"
    return (JobState(_context(commit, ""), STATES.get(run.status, "pending"), told),)


def _report_on_job(commit: Commit, job: JobView, names: Mapping[str, str]) -> JobState:
    on = f" on {names.get(job.peer, job.peer)}" if job.peer else ""
    # The reason why a job is queued changes again and again, and each change would be a request.
    is_told = job.reason and (job.status in STATES or job.approvers)
    told = f"{job.status}{_duration(job)}{on}" + (f": {job.reason}" if is_told else "")
    return JobState(
        _context(commit, job.id), STATES.get(job.status, "pending"), one_line(told, DESCRIPTION_CHARS_MAX), job
    )


def _context(commit: Commit, job: str) -> str:
    """The name of a check. It stays the same from commit to commit, so that rules for branches can ask for it."""
    return one_line(f"coterie: {commit.file}{f' / {job}' if job else ''}", CONTEXT_CHARS_MAX)


def _duration(job: JobView) -> str:
    if not job.started_at or not job.ended_at:
        return ""
    seconds = round((datetime.fromisoformat(job.ended_at) - datetime.fromisoformat(job.started_at)).total_seconds())
    return f" after {seconds // 60} min {seconds % 60} s" if seconds >= 60 else f" after {seconds} s"


def annotations_in(steps: Iterable[JobStepsView]) -> tuple[Annotation, ...]:
    """The annotations of all steps, errors first."""
    found = (annotation for job in steps for step in job.steps for annotation in step.annotations)
    return tuple(sorted(found, key=lambda each: ("error", "warning", "notice").index(each.level)))


def summary_of(run: RunView, steps: Iterable[JobStepsView], commit: Commit, host: Host) -> str:
    """A table of the jobs, and their annotations with links to the lines, as markdown."""
    rows = [f"| {_cell(job.id)} | {job.status} | {_cell(job.reason)} |" for job in run.jobs]
    lines = ["| job | result | why |", "|---|---|---|", *rows, ""]
    found = annotations_in(steps)
    for annotation in found[:ANNOTATIONS_SHOWN_MAX]:
        where = _place(annotation, commit, host) if annotation.file else ""
        title = f" {_code(annotation.title)}" if annotation.title.strip() else ""
        lines += [f"**{annotation.level}**{where}{title}", "", *_quoted(annotation.message), ""]
    if len(found) > ANNOTATIONS_SHOWN_MAX:
        lines += [f"… and {len(found) - ANNOTATIONS_SHOWN_MAX} more annotations", ""]
    lines.append(f"The whole log: `coterie logs {run.run[:RUN_CHARS_SHOWN]}`")
    return _cut("\n".join(lines))


def _place(annotation: Annotation, commit: Commit, host: Host) -> str:
    """A link to the line in this commit."""
    folder = "blob" if host.kind == "github" else "src/commit"
    line = f"#L{annotation.line}" if annotation.line else ""
    url = f"{host.web}/{commit.repository}/{folder}/{commit.sha}/{quote(annotation.file)}{line}"
    return f" [{_code(annotation.file)}{f':{annotation.line}' if annotation.line else ''}]({url})"


def _cell(text: str) -> str:
    return _code(text).replace("|", "\\|")


def _code(text: str) -> str:
    """Text in which nothing is markup, and no name is notified."""
    return f"`{' '.join(text.replace('`', chr(39)).split())}`" if text.strip() else ""


def _cut(text: str) -> str:
    if len(text) <= MARKDOWN_CHARS_MAX:
        return text
    return f"{text[:MARKDOWN_CHARS_MAX].rpartition(chr(10))[0]}\n```\n… the rest is in the log"


def _quoted(text: str) -> list[str]:
    fence = "`" * (max([2, *map(len, re.findall("`+", text))]) + 1)
    return [fence, *text.splitlines(), fence]
