"""Conversion of job results to the states and descriptions of commit statuses."""

import re
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain
from typing import Final, Literal

from coterie.cluster.diagnosis.failures import diagnose_failure
from coterie.cluster.views import RUN_CHARS_SHOWN, JobStepsView, JobView, RunView
from coterie.forge.check_names import replace_emoji
from coterie.forge.reporting.commit_runs import Commit
from coterie.formats.humanize import format_duration, truncate_to_line
from coterie.formats.lines import strip_control_characters
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.results import NO_MACHINE, QUORUM_WAIT
from coterie_protocols.workflow.planning.task_specs import strip_placeholder

SUMMARIZED_JOBS_MIN: Final = 21
"""A run with this many jobs also has a status for the whole workflow. Before 0.4.0, that was its only status."""
DESCRIPTION_CHARS_MAX: Final = 140
CONTEXT_CHARS_MAX: Final = 200
MOVED_SUMMARY: Final = "coterie: migrated workflows"
PROVISIONAL_LABEL: Final = "(provisional) "
"""The prefix of a description whose result waits for a quorum. It is removed once the result is final."""
_CAUSE: Final = re.compile(r": .*(?=; coterie logs \w+$)")

CommitState = Literal["pending", "success", "failure", "error"]
STATES: Final[Mapping[str, CommitState]] = {
    "success": "success",
    "skipped": "success",
    "failure": "failure",
    "cancelled": "error",
}
_SEVERITIES: Final = ("success", "error", "pending", "failure")
_OUTCOMES: Final = ("no job has failed", "a job was cancelled", "in progress", "a job has failed")


@dataclass(frozen=True, slots=True)
class JobReport:
    """The commit status of one job. If `job` is None, it covers a whole run.

    A report that is not `is_announced` only replaces a pending status, and never creates one. `is_incomplete` means
    that the job, or one that it depends on, had no machine. Such a result must not satisfy a required check.
    A report that `is_stand_in` summarizes the others, and is created only if some of them are omitted.
    """

    context: str
    state: CommitState
    description: str
    run: RunView
    job: JobView | None = None
    is_announced: bool = True
    is_incomplete: bool = False
    is_stand_in: bool = False

    @property
    def is_summary(self) -> bool:
        return self.is_stand_in or self.job is None

    @property
    def status(self) -> str:
        return (self.job or self.run).status

    @property
    def severity(self) -> float:
        if self.is_incomplete and self.state == "success":
            return 0.5
        return -1 if self.status == "skipped" else _SEVERITIES.index(self.state)

    def as_unannounced(self) -> "JobReport":
        return replace(self, is_announced=False)

    def as_required(self) -> "JobReport":
        """Return the report for a name that a branch rule requires."""
        if not self.is_incomplete or self.state != "success":
            return self
        cause = "not run" if self.job and self.job.reason == NO_MACHINE else "a job that it depends on was not run"
        description = _describe(f"{cause}: {NO_MACHINE}", "status", self.run)
        return replace(self, state="error", description=description, is_announced=True)

    def with_cause(self, steps: Sequence[JobStepsView], *, quotes_output: bool) -> "JobReport":
        """Return the report of a failed job with what `coterie list` says about it, or with only its step's name."""
        if self.job is None or not self.job.has_failed:
            return self
        jobs = (job for job in self.run.jobs if job.has_failed and is_part_of(job.id, self.job))
        failure = next((item for job in jobs if (item := diagnose_failure(job, steps)).step), None)
        if failure is None:
            return self
        count = failure.tests.failed if failure.tests else 0  # the names of tests are output too
        tests = f"{count:,} test{'s' * (count > 1)} in " if count else ""
        cause = failure.cause if quotes_output else f"{tests}step '{failure.step_name}' failed"
        start = strip_cause(self.description).rpartition("; coterie logs ")[0]
        return replace(self, description=_describe(f"{start}: {cause}", "logs", self.run))


def is_part_of(job_id: str, job: JobView) -> bool:
    """Return whether an ID is that of `job`, or of a job that it calls."""
    return job_id == job.id or job_id.startswith(job.id + CALL_SEPARATOR)


def strip_cause(description: str) -> str:
    """Return the part of a description that follows from the clock, and is therefore the same on every member."""
    return _CAUSE.sub("", description)


def build_reports(
    run: RunView,
    commit: Commit,
    names: Mapping[str, str],
    contexts: Mapping[str, str] | None = None,
    incomplete: Collection[str] = (),
) -> tuple[JobReport, ...]:
    """Return the commit statuses for a run. `names` maps peer IDs to member names.

    `contexts` has the jobs to report, with the names of their statuses, unless these are Coterie's own.
    `incomplete` has the IDs of the jobs whose reports are.
    """
    # If no machine could run any job, as in a workflow for another platform, the commit has no result.
    is_announced = run.status == "success" or any(job.status != "skipped" for job in run.jobs)
    own = {  # a calling job represents the jobs that it calls
        job.id: format_context(commit, strip_placeholder(job.id)) for job in run.jobs if CALL_SEPARATOR not in job.job
    }
    chosen = own if contexts is None else contexts
    reports = [
        JobReport(
            truncate_to_line(strip_control_characters(chosen[job.id]), CONTEXT_CHARS_MAX),
            STATES.get(job.status, "pending"),
            _describe_job(run, job, names),
            run,
            job,
            is_announced,
            job.id in incomplete,
        )
        for job in run.jobs
        if job.id in chosen
    ]
    if contexts is None and len(own) >= SUMMARIZED_JOBS_MIN:
        state = STATES.get(run.status, "pending") if is_announced else "success"
        outcome = "in progress" if state == "pending" else f"{_format_label(run)}{len(own)} jobs have ended"
        description = _describe(outcome, "status", run)
        reports.append(
            JobReport(format_context(commit, ""), state, description, run, None, is_announced, bool(incomplete))
        )
    return tuple(reports)


def merge_reports(runs: Iterable[tuple[Hashable, Sequence[JobReport]]]) -> tuple[JobReport, ...]:
    """Combine the reports of a commit's runs, given oldest first with their trigger, into one per status.

    For one trigger, the newest run counts, except for the jobs that it skipped. Across triggers, and among jobs that
    share a name, the worst result counts. Worse reports come first, so that the commit never looks green while they
    are being sent.
    """
    newest: dict[tuple[Hashable, str], list[JobReport]] = {}
    for trigger, reports in runs:
        by_context: dict[str, list[JobReport]] = {}
        for report in reports:
            by_context.setdefault(report.context, []).append(report)
        for context, namesakes in by_context.items():
            skipped = [_get_job_id(report) for report in namesakes if report.status == "skipped"]
            earlier = newest.get((trigger, context), ())
            kept = [report for report in earlier if len(skipped) == len(namesakes) or _get_job_id(report) in skipped]
            kept_ids = {_get_job_id(report) for report in kept if report.status != "skipped"}.intersection(skipped)
            newest[trigger, context] = [*(item for item in namesakes if _get_job_id(item) not in kept_ids), *kept]
    counted = sorted(chain.from_iterable(newest.values()), key=lambda report: report.severity)
    worst = {report.context.lower(): report for report in counted}  # GitHub ignores the case of a status's name
    contexts = dict.fromkeys(report.context for report in counted)
    merged = (replace(worst[context.lower()], context=context) for context in contexts)
    return tuple(sorted(merged, key=lambda report: -report.severity))


def add_stand_in(reports: Sequence[JobReport], commit: Commit) -> Sequence[JobReport]:
    """Return the reports with a summary that has the worst of their states, unless they include a summary."""
    if not reports or any(report.is_summary for report in reports):
        return reports
    worst = max(reports, key=lambda report: report.severity)
    # The jobs of a moved workflow have no reports until their names are known.
    is_running = worst.state != "failure" and any(report.run.status not in STATES for report in reports)
    state: CommitState = "pending" if is_running else worst.state
    outcome = _format_label(worst.run) + _OUTCOMES[_SEVERITIES.index(state)]
    description = _describe(outcome, "logs" if worst.job and worst.job.has_failed else "status", worst.run)
    context = format_context(commit, "") if commit.workflow else MOVED_SUMMARY
    return (*reports, replace(worst, context=context, state=state, description=description, is_stand_in=True))


def _get_job_id(report: JobReport) -> str:
    return strip_placeholder(report.job.id) if report.job else ""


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


def _describe_job(run: RunView, job: JobView, names: Mapping[str, str]) -> str:
    """Describe a job. The text changes only if the job ends or is blocked, because each change costs a write."""
    if job.status not in STATES:
        if job.is_protected and job.reason.startswith(QUORUM_WAIT):
            return _describe(job.reason, "status", run)
        if job.environments:
            return _describe(f"pending; starts after an approval for {', '.join(job.environments)}", "status", run)
        return _describe("pending", "status", run)
    location = f" on {names.get(job.peer, job.peer)}" if job.peer else ""
    is_call = any(other is not job and is_part_of(other.id, job) for other in run.jobs)  # it only collects results
    text = _format_label(run) + job.status + ("" if is_call else _format_duration(job) + location)
    return _describe(f"{text}: {job.reason}" if job.reason else text, "logs" if job.has_failed else "", run)


def _describe(text: str, verb: str, run: RunView) -> str:
    """Return a description that ends with a command for the run, unless `verb` is empty."""
    command = f"; coterie {verb} {run.run[:RUN_CHARS_SHOWN]}" if verb else ""
    return _format_line(text, DESCRIPTION_CHARS_MAX - len(command)) + command


def _format_label(run: RunView) -> str:
    """Label the results of a run that lacks a quorum. With one, it is provisional for only a round trip."""
    return PROVISIONAL_LABEL if run.missing_voters else ""


def format_context(commit: Commit, job: str) -> str:
    """Return the name of a check. It is stable across commits so that branch protection rules can require it."""
    return _format_line(f"coterie: {commit.file}{f' / {job}' if job else ''}", CONTEXT_CHARS_MAX)


def _format_line(text: str, chars_max: int) -> str:
    return truncate_to_line(replace_emoji(strip_control_characters(text)), chars_max)


def _format_duration(job: JobView) -> str:
    if not job.started_at or not job.ended_at:
        return ""
    seconds = round((datetime.fromisoformat(job.ended_at) - datetime.fromisoformat(job.started_at)).total_seconds())
    return f" after {format_duration(seconds)}" if seconds >= 60 else f" after {seconds} s"
