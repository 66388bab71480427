"""Conversion of job results to GitHub's commit states, descriptions, annotations and Markdown."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Final, Literal
from urllib.parse import quote

from coterie.cluster.view_builders import RUN_CHARS_SHOWN
from coterie.cluster.views import JobStepsView, JobView, RunView
from coterie.forge.hosts import Host
from coterie.formats.humanize import truncate_to_line
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.step_records import Annotation

JOBS_MAX: Final = 20
"""The maximum number of per-job statuses. A larger run gets one status, as GitHub allows only 500 writes per hour."""
DESCRIPTION_CHARS_MAX: Final = 140
CONTEXT_CHARS_MAX: Final = 200
MARKDOWN_CHARS_MAX: Final = 60_000
"""GitHub allows 65,536."""
ANNOTATIONS_SHOWN_MAX: Final = 50
_PUSH: Final = re.compile(r"push/.*/([0-9a-f]{40}|[0-9a-f]{64})", re.DOTALL)

CommitState = Literal["pending", "success", "failure", "error"]
STATES: Final[Mapping[str, CommitState]] = {
    "success": "success",
    "skipped": "success",
    "failure": "failure",
    "cancelled": "error",
}


@dataclass(frozen=True, slots=True)
class Commit:
    """A commit and the workflow that ran for it. `repository` has the form owner/name."""

    host: str
    repository: str
    sha: str
    workflow: str

    @property
    def file(self) -> str:
        """The workflow's file name. Unlike the workflow's title, it is the same for every run."""
        return self.workflow.rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class JobReport:
    """The commit status of one job. If `job` is None, it covers a whole run that has too many jobs."""

    context: str
    state: CommitState
    description: str
    job: JobView | None = None


def find_pushed_commit(run: Run, runs: RunQueries) -> Commit | None:
    """Return the commit whose push triggered the run, or None if the run was not triggered by a push.

    For a rerun, return the commit of the original run.
    """
    original = runs.get_original(run)
    if original.submission is None or (trigger_key := original.submission.op.trigger_key) is None:
        return None
    facts, push_match = original.submission.op.facts, _PUSH.fullmatch(trigger_key.key)
    host, _, repository = (facts.repository if facts else "").partition("/")
    if not push_match or repository.count("/") != 1:
        return None
    return Commit(host, repository, push_match[1], trigger_key.workflow)


def build_reports(run: RunView, commit: Commit, names: Mapping[str, str]) -> tuple[JobReport, ...]:
    """Return the commit statuses for a run. `names` maps peer IDs to member names."""
    if len(run.jobs) <= JOBS_MAX:
        return tuple(_build_job_report(commit, job, names) for job in run.jobs)
    finished = sum(1 for job in run.jobs if job.status in STATES)
    description = f"{finished} of {len(run.jobs)} jobs have ended; coterie status {run.run[:RUN_CHARS_SHOWN]}"
    return (JobReport(_format_context(commit, ""), STATES.get(run.status, "pending"), description),)


def _build_job_report(commit: Commit, job: JobView, names: Mapping[str, str]) -> JobReport:
    location = f" on {names.get(job.peer, job.peer)}" if job.peer else ""
    # Omit the reason of a queued job: it changes often, and each change would cost a request.
    include_reason = job.reason and (job.status in STATES or job.approvers)
    description = f"{job.status}{_format_duration(job)}{location}" + (f": {job.reason}" if include_reason else "")
    return JobReport(
        _format_context(commit, job.id),
        STATES.get(job.status, "pending"),
        truncate_to_line(description, DESCRIPTION_CHARS_MAX),
        job,
    )


def _format_context(commit: Commit, job: str) -> str:
    """Return the name of a check. It is stable across commits so that branch protection rules can require it."""
    return truncate_to_line(f"coterie: {commit.file}{f' / {job}' if job else ''}", CONTEXT_CHARS_MAX)


def _format_duration(job: JobView) -> str:
    if not job.started_at or not job.ended_at:
        return ""
    seconds = round((datetime.fromisoformat(job.ended_at) - datetime.fromisoformat(job.started_at)).total_seconds())
    return f" after {seconds // 60} min {seconds % 60} s" if seconds >= 60 else f" after {seconds} s"


def collect_annotations(steps: Iterable[JobStepsView]) -> tuple[Annotation, ...]:
    """Return the annotations of all steps, errors first."""
    annotations = (annotation for job in steps for step in job.steps for annotation in step.annotations)
    return tuple(sorted(annotations, key=lambda item: ("error", "warning", "notice").index(item.level)))


def format_summary(run: RunView, steps: Iterable[JobStepsView], commit: Commit, host: Host) -> str:
    """Return a Markdown table of the jobs, followed by their annotations with links to the source lines."""
    rows = [f"| {_format_cell(job.id)} | {job.status} | {_format_cell(job.reason)} |" for job in run.jobs]
    lines = ["| job | result | reason |", "|---|---|---|", *rows, ""]
    annotations = collect_annotations(steps)
    for annotation in annotations[:ANNOTATIONS_SHOWN_MAX]:
        location = _format_location(annotation, commit, host) if annotation.file else ""
        title = f" {_format_code(annotation.title)}" if annotation.title.strip() else ""
        lines += [f"**{annotation.level}**{location}{title}", "", *_format_code_block(annotation.message), ""]
    if len(annotations) > ANNOTATIONS_SHOWN_MAX:
        lines += [f"… and {len(annotations) - ANNOTATIONS_SHOWN_MAX} more annotations", ""]
    lines.append(f"Full log: `coterie logs {run.run[:RUN_CHARS_SHOWN]}`")
    return _truncate("\n".join(lines))


def _format_location(annotation: Annotation, commit: Commit, host: Host) -> str:
    """Return a Markdown link to the annotated line in this commit."""
    route = "blob" if host.kind == "github" else "src/commit"
    line = f"#L{annotation.line}" if annotation.line else ""
    url = f"{host.web}/{commit.repository}/{route}/{commit.sha}/{quote(annotation.file)}{line}"
    return f" [{_format_code(annotation.file)}{f':{annotation.line}' if annotation.line else ''}]({url})"


def _format_cell(text: str) -> str:
    return _format_code(text).replace("|", "\\|")


def _format_code(text: str) -> str:
    """Format text as inline code, so that it is not interpreted as markup or @mentions."""
    return f"`{' '.join(text.replace('`', chr(39)).split())}`" if text.strip() else ""


def _truncate(text: str) -> str:
    if len(text) <= MARKDOWN_CHARS_MAX:
        return text
    return f"{text[:MARKDOWN_CHARS_MAX].rpartition(chr(10))[0]}\n```\n… truncated; see the log"


def _format_code_block(text: str) -> list[str]:
    fence = "`" * (max([2, *map(len, re.findall("`+", text))]) + 1)
    return [fence, *text.splitlines(), fence]
