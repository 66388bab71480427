"""Conversion of job results to GitHub's commit states, descriptions, annotations and Markdown."""

import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final, Literal
from urllib.parse import quote

from coterie.cluster.views import RUN_CHARS_SHOWN, JobStepsView, JobView, RunView
from coterie.forge.hosts import Host
from coterie.forge.reporting.commit_runs import Commit
from coterie.formats.humanize import format_duration, truncate_to_line
from coterie.formats.lines import strip_control_characters
from coterie_protocols.results import is_failed_job
from coterie_protocols.scheduling.step_records import Annotation
from coterie_protocols.workflow.task_specs import GATE_SUFFIX, format_placeholder_id

JOBS_MAX: Final = 20
"""The maximum number of per-job statuses. A larger run gets one status, as GitHub allows only 500 writes per hour."""
DESCRIPTION_CHARS_MAX: Final = 140
CONTEXT_CHARS_MAX: Final = 200
MARKDOWN_BYTES_MAX: Final = 60_000
"""GitHub allows 65,535."""
ANNOTATIONS_SHOWN_MAX: Final = 50
PROVISIONAL_LABEL: Final = "(provisional) "
"""The prefix of a description whose result can still change. It is removed once the result is final."""

CommitState = Literal["pending", "success", "failure", "error"]
STATES: Final[Mapping[str, CommitState]] = {
    "success": "success",
    "skipped": "success",
    "failure": "failure",
    "cancelled": "error",
}
_SEVERITIES: Final = ("success", "error", "pending", "failure")


@dataclass(frozen=True, slots=True)
class JobReport:
    """The commit status of one job. If `job` is None, it covers a whole run.

    A report that is not `is_announced` only replaces a pending status, and never creates one.
    """

    context: str
    state: CommitState
    description: str
    run: RunView
    job: JobView | None = None
    is_announced: bool = True

    @property
    def status(self) -> str:
        return (self.job or self.run).status

    @property
    def severity(self) -> int:
        return -1 if self.status == "skipped" else _SEVERITIES.index(self.state)

    def as_unannounced(self) -> "JobReport":
        return replace(self, is_announced=False)


def build_reports(run: RunView, commit: Commit, names: Mapping[str, str]) -> tuple[JobReport, ...]:
    """Return the commit statuses for a run. `names` maps peer IDs to member names."""
    jobs = [job for job in run.jobs if " / " not in job.job]  # a calling job represents the jobs that it calls
    # If no machine could run any job, as in a workflow for another platform, the commit has no result.
    is_announced = run.status == "success" or any(job.status != "skipped" for job in jobs)
    if len(jobs) <= JOBS_MAX:
        return tuple(replace(_build_job_report(commit, run, job, names), is_announced=is_announced) for job in jobs)
    finished = sum(1 for job in jobs if job.status in STATES)
    description = (
        f"{_format_label(run)}{finished} of {len(jobs)} jobs have ended; coterie status {run.run[:RUN_CHARS_SHOWN]}"
    )
    state = STATES.get(run.status, "pending") if is_announced else "success"
    return (JobReport(format_context(commit, ""), state, description, run, is_announced=is_announced),)


def merge_reports(reports: Iterable[tuple[Hashable, JobReport]]) -> tuple[JobReport, ...]:
    """Combine the reports of a commit's runs, given oldest first with their event and ref, into one per status.

    For one event and ref, the newest result counts, unless the job was skipped. Across events and refs, the worst one
    counts. Worse reports come first, so that the commit never looks green while they are being sent.
    """
    newest: dict[tuple[Hashable, str], JobReport] = {}
    for trigger, report in reports:
        if report.status != "skipped" or (trigger, report.context) not in newest:
            newest[trigger, report.context] = report
    worst = {report.context: report for report in sorted(newest.values(), key=lambda report: report.severity)}
    return tuple(sorted(worst.values(), key=lambda report: -report.severity))


def select_updates(
    reports: Sequence[JobReport], current: Mapping[str, str], commit: Commit, has_duplicate: bool = False
) -> tuple[JobReport, ...]:
    """Return the reports that the forge should show, given the state that it has for each context.

    A context that no job has any longer, such as that of a matrix before its expansion, follows the jobs that replaced
    it. A failure of a run that has been pruned stays until a rerun or another result replaces it. With
    `has_duplicate`, an invalidated run may have left cancelled statuses, which are treated like pending ones.
    """
    open_states = ("pending", "error", "cancelled") if has_duplicate else ("pending",)
    has_rerun = any(report.run.rerun_of for report in reports)
    updates = [
        report
        for report in reports
        if current.get(report.context) in open_states
        or (
            report.is_announced
            and (report.status != "skipped" or has_rerun or current.get(report.context) != "failure")
        )
    ]
    workflow = format_context(commit, "")
    for context in sorted(current.keys() - {report.context for report in reports}):
        if reports and f"{context} / ".startswith(f"{workflow} / ") and (current[context] in open_states or has_rerun):
            successors = [report for report in reports if report.context.startswith(f"{context} (")] or reports
            updates.append(replace(max(successors, key=lambda report: report.severity), context=context))
    return tuple(updates)


def _build_job_report(commit: Commit, run: RunView, job: JobView, names: Mapping[str, str]) -> JobReport:
    location = f" on {names.get(job.peer, job.peer)}" if job.peer else ""
    # Omit the reason of a queued job: it changes often, and each change would cost a request.
    include_reason = job.reason and (job.status in STATES or job.approvers)
    description = f"{job.status}{_format_duration(job)}{location}" + (f": {job.reason}" if include_reason else "")
    command = f"; coterie logs {run.run[:RUN_CHARS_SHOWN]}" if is_failed_job(job.status, job.reason) else ""
    return JobReport(
        format_context(commit, job.id.removesuffix(format_placeholder_id("")).removesuffix(GATE_SUFFIX)),
        STATES.get(job.status, "pending"),
        _format_line(
            (_format_label(run) if job.status in STATES else "") + description, DESCRIPTION_CHARS_MAX - len(command)
        )
        + command,
        run,
        job,
    )


def _format_label(run: RunView) -> str:
    """Label the results of a run that has ended without being final, or that lacks a quorum to become final."""
    return PROVISIONAL_LABEL if run.finality == "provisional" or run.missing_voters else ""


def format_context(commit: Commit, job: str) -> str:
    """Return the name of a check. It is stable across commits so that branch protection rules can require it."""
    return _format_line(f"coterie: {commit.file}{f' / {job}' if job else ''}", CONTEXT_CHARS_MAX)


def _format_line(text: str, chars_max: int) -> str:
    """Shorten text for a status. GitHub rejects characters that take four bytes in UTF-8, such as emoji."""
    text = strip_control_characters(text)
    return truncate_to_line(re.sub("[\U00010000-\U0010ffff]", "\N{REPLACEMENT CHARACTER}", text), chars_max)


def _format_duration(job: JobView) -> str:
    if not job.started_at or not job.ended_at:
        return ""
    seconds = round((datetime.fromisoformat(job.ended_at) - datetime.fromisoformat(job.started_at)).total_seconds())
    return f" after {format_duration(seconds)}" if seconds >= 60 else f" after {seconds} s"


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
    text = strip_control_characters(text)
    return f"`{' '.join(text.replace('`', chr(39)).split())}`" if text.strip() else ""


def truncate_to_bytes(text: str, bytes_max: int) -> str:
    return text.encode(errors="replace")[:bytes_max].decode(errors="ignore")


def _truncate(text: str) -> str:
    if (kept := truncate_to_bytes(text, MARKDOWN_BYTES_MAX)) == text:
        return text
    return f"{kept.rpartition(chr(10))[0]}\n```\n… truncated; see the log"


def _format_code_block(text: str) -> list[str]:
    text = strip_control_characters(text)
    fence = "`" * (max([2, *map(len, re.findall("`+", text))]) + 1)
    return [fence, *text.splitlines(), fence]
