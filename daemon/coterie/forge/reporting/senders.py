"""Senders for commit statuses, which any token can write, and check runs, which only GitHub Apps can write.

Both read the current state from the forge first, so nothing is sent twice, even after another member takes over.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final, NamedTuple, Protocol

import structlog
import trio

from coterie.cluster.diagnosis.failures import find_decisive_failures
from coterie.cluster.views import JobStepsView
from coterie.forge.branch_rules import ACTIONS_APP, RequiredCheck, fetch_branch_rules, is_required
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ForgeUnreachable, RateLimited, is_denied
from coterie.forge.client.write_budget import RESERVED_WRITES, Priority
from coterie.forge.reporting.comment_authors import fetch_login, parse_comment
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.rationing import PlannedWrite, count_cost, is_named, plan_writes
from coterie.forge.reporting.reports import (
    PROVISIONAL_LABEL,
    JobReport,
    add_stand_in,
    is_part_of,
    select_updates,
    strip_cause,
)
from coterie.forge.reporting.summaries import MARKDOWN_BYTES_MAX, collect_annotations, format_summary, truncate_to_bytes
from coterie.formats.lines import strip_control_characters
from coterie_protocols.results import QUORUM_WAIT
from coterie_protocols.scheduling.tasks.step_records import Annotation
from coterie_protocols.workflow.events.trigger_filters import get_string_at

CHECK_ANNOTATIONS_MAX: Final = 50
"""GitHub's limit per request. More annotations would cost more writes."""
ANNOTATION_TITLE_CHARS_MAX: Final = 255
BRANCHES_MAX: Final = 20
"""With more protected branches, reading their rules would take too many requests, so any name may be required."""
RULES_AGE_S_MAX: Final = 120.0
"""How long the branch rules of a repository decide the priority of its statuses before they are read again."""
OVER_BUDGET: Final = "the repository has used its share of the hourly limit on writes"
COMMENT_MARKER: Final = "<!-- coterie: {} -->"
"""The prefix of a workflow's summary comment, used to find the comment again."""
_LEVELS: Final = {"error": "failure", "warning": "warning", "notice": "notice"}
_CONCLUSIONS: Final = {"success": "success", "skipped": "skipped", "failure": "failure", "cancelled": "cancelled"}

RulesCache = dict[str, tuple[float, Sequence[RequiredCheck] | None]]
"""The time at which each repository's rules were read, and the result. There is one for each reporter."""

log = structlog.get_logger(__name__)


class WriteHeld(Exception):
    """The budget has no room for a status of this priority. The commit's more important ones have been written."""

    def __init__(self, priority: Priority) -> None:
        self.priority = priority


class ShownStatus(NamedTuple):
    """The status or check run that the forge shows for a context, without the cause of a failure."""

    state: str
    description: str


@dataclass(frozen=True, slots=True)
class CommitReport:
    """The results of a workflow for a commit.

    `fetch_steps` returns the steps of a run's finished jobs, and `get_run_url` a link to a run or an empty string.
    `has_duplicate` says whether the commit also has an invalidated run. `may_write` is asked before each write.
    `quotes_output` says whether descriptions and summaries may contain a line of a job's log, or its failed tests.
    """

    commit: Commit
    reports: Sequence[JobReport]
    fetch_steps: Callable[[str], Awaitable[Sequence[JobStepsView]]]
    get_run_url: Callable[[str], str] = lambda _: ""
    has_duplicate: bool = False
    may_write: Callable[[JobReport, ShownStatus | None], bool] = lambda _report, _shown: True
    quotes_output: bool = False
    rules: RulesCache = field(default_factory=RulesCache)
    on_written: Callable[[], None] = lambda: None

    async def list_updates(self, api: GitHubApi, current: Mapping[str, str]) -> list[JobReport]:
        """Return the reports to show, given the state that the forge has for each context. May raise ApiError."""
        reports = add_stand_in(self.reports, self.commit)
        if any(report.as_required() is not report for report in reports):
            rules = await fetch_branch_rules(api, self.commit.repository, BRANCHES_MAX)
            reports = [item.as_required() if is_required(item.context, rules) else item for item in reports]
        return list(select_updates(reports, current, self.commit, self.has_duplicate))

    async def plan(self, api: GitHubApi, changed: list[JobReport], shown: Mapping[str, str]) -> list[PlannedWrite]:
        """Return the changed reports that are worth a write, in order. May raise ApiError or WriteHeld."""
        budget, repository = api.limits.write_budget, self.commit.repository
        usual = [report for report in changed if not report.is_stand_in or report.context in shown]
        if not usual or api.writes_left == inf or budget.is_quiet(trio.current_time(), count_cost(usual)):
            return [(Priority.OPTIONAL, report) for report in usual]
        rules = await self._read_rules(api)
        budget.has_required_checks |= any(is_named(report, rules or ()) for report in self.reports)
        surplus = budget.count_allowed(trio.current_time(), repository, Priority.OPTIONAL)
        if planned := plan_writes(changed, shown, rules, surplus):
            self._require_budget(api, planned[0][0])
        return planned

    async def _read_rules(self, api: GitHubApi) -> Sequence[RequiredCheck] | None:
        repository = self.commit.repository
        read_at, rules = self.rules.get(repository, (-inf, None))
        if read_at + RULES_AGE_S_MAX <= trio.current_time():
            try:
                rules = await fetch_branch_rules(api, repository, BRANCHES_MAX)
            except (ForgeUnreachable, RateLimited):
                raise
            except ApiError as error:
                log.info("cannot read the branch rules", repository=repository, reason=error.message)
                rules = None
            self.rules[repository] = trio.current_time(), rules
        return rules

    def _require_budget(self, api: GitHubApi, priority: Priority) -> None:
        budget, now = api.limits.write_budget, trio.current_time()
        if api.writes_left == inf or budget.count_allowed(now, self.commit.repository, priority) > 0:
            return
        if priority < Priority.OWED and budget.count_allowed(now, self.commit.repository, Priority.REQUIRED) <= 0:
            raise RateLimited(OVER_BUDGET, RULES_AGE_S_MAX / 2)  # a member with another account can take over
        raise WriteHeld(priority)

    async def write(
        self, api: GitHubApi, planned: PlannedWrite, shown: ShownStatus | None, request: tuple[str, str, object]
    ) -> None:
        """Send a method, path and body in their turn, if `may_write` agrees. May raise ApiError or WriteHeld."""
        (priority, report), budget, commit = planned, api.limits.write_budget, self.commit
        async with budget.take_turn(priority):
            self._require_budget(api, priority)
            if not self.may_write(report, shown):
                return
            key, is_pending = (commit.repository, commit.sha, report.context), report.state == "pending"
            await api.send(*request)
            if api.writes_left < inf:
                budget.record_status(trio.current_time(), commit.repository, key, priority, is_pending)
        self.on_written()

    async def describe(self, report: JobReport) -> str:
        """Return a report's description, with the cause of a failure if a member with its steps is reachable."""
        if report.state == "pending" or report.job is None or not report.job.has_failed:
            return report.description
        return report.with_cause(await self.fetch_steps(report.run.run), quotes_output=self.quotes_output).description


class ReportSender(Protocol):
    """A method of publishing reports on a forge."""

    api: GitHubApi

    async def send(self, commit_report: CommitReport) -> None:
        """Update the forge to match the report. Raise ApiError on failure, or WriteHeld."""
        ...


@dataclass(slots=True)
class CommitStatusSender:
    """A sender of commit statuses. With `has_comments`, they link to a commit comment that explains a failure."""

    api: GitHubApi
    has_comments: bool = True

    async def send(self, commit_report: CommitReport) -> None:
        """Send the statuses that differ from the commit's current ones."""
        commit = commit_report.commit
        path = f"/repos/{commit.repository}/commits/{commit.sha}/statuses"
        # Gitea sorts by time in whole seconds, so only the ID shows which status is the newest.
        current = {context: shown for _, context, shown in sorted(await self.api.list_all(path, _parse_status))}
        states = {context: status.state for context, status in current.items()}
        changed = [
            report
            for report in await commit_report.list_updates(self.api, states)
            if current.get(report.context) != (report.state, strip_cause(report.description))
        ]
        comment_url: str | None = None
        for priority, report in await commit_report.plan(self.api, changed, states):
            if not commit_report.may_write(report, shown := current.get(report.context)):
                continue
            if comment_url is None:
                comment_url = await self._write_summary_comment(commit_report)
            body = {
                "state": report.state,
                "context": report.context,
                "description": await commit_report.describe(report),
            }
            if url := commit_report.get_run_url(report.run.run) or comment_url:
                body["target_url"] = url
            request = "POST", f"/repos/{commit.repository}/statuses/{commit.sha}", body
            await commit_report.write(self.api, (priority, report), shown, request)

    async def _write_summary_comment(self, commit_report: CommitReport) -> str:
        """Create or update the comment that summarizes the run with the worst result.

        Return its URL, or an empty string if no comment is needed or the token may not write one.
        """
        api, run = self.api, commit_report.reports[0].run
        is_possible = self.has_comments and api.host.dialect.has_commit_comments and api.writes_left > RESERVED_WRITES
        if not is_possible or run.ended_at is None or not find_decisive_failures(run):
            return ""
        steps = await commit_report.fetch_steps(run.run)
        commit, marker = commit_report.commit, COMMENT_MARKER.format(commit_report.commit.workflow.replace("--", ""))
        summary = format_summary(run, steps, commit, self.api.host, quotes_output=commit_report.quotes_output)
        body = {"body": f"{marker}\n{summary}"}
        comments = f"/repos/{commit.repository}/commits/{commit.sha}/comments"
        try:
            marked = [item for item in await self.api.list_all(comments, parse_comment) if item.body.startswith(marker)]
            login = await fetch_login(self.api) if marked else ""
            comment_id = next((item.id for item in marked if item.is_by(login)), None)
            if comment_id is None:
                response = await self.api.send("POST", comments, body)
            else:
                response = await self.api.send("PATCH", f"/repos/{commit.repository}/comments/{comment_id}", body)
            with response.read() as saved_comment:
                return str(saved_comment["html_url"])
        except ApiError as error:
            if not is_denied(error):
                raise
            log.info(
                "cannot write the summary comment for commit statuses",
                repository=commit.repository,
                reason=error.message,
            )
            return ""


@dataclass(slots=True)
class CheckRunSender:
    """A sender of check runs with line annotations. `api` must use a GitHub App token."""

    api: GitHubApi

    async def send(self, commit_report: CommitReport) -> None:
        """Create or update the check runs that differ from the commit's current ones."""
        commit = commit_report.commit
        path = f"/repos/{commit.repository}/commits/{commit.sha}/check-runs"
        check_runs = await self.api.list_all(
            path, lambda item: (int(item["id"]), str(item["name"]), item), "check_runs"
        )
        existing = {
            name: item
            for _, name, item in sorted(check_runs, key=lambda entry: entry[0])
            if get_string_at(item, "app", "slug") != ACTIONS_APP  # moved jobs have its names, but cannot edit its runs
        }
        states = {name: item.get("conclusion") or "pending" for name, item in existing.items()}
        changed = [
            report
            for report in await commit_report.list_updates(self.api, states)
            if report.context not in existing or not _is_shown(report, existing[report.context])
        ]
        for priority, report in await commit_report.plan(self.api, changed, states):
            previous = existing.get(report.context)
            shown = ShownStatus(states[report.context], strip_cause(_get_title(previous))) if previous else None
            if not commit_report.may_write(report, shown):
                continue
            body, path = await self._build_check_run(commit_report, report), f"/repos/{commit.repository}/check-runs"
            if previous is None or previous.get("status") == "completed":  # GitHub cannot reopen a check run
                request = "POST", path, {**body, "head_sha": commit.sha}
            else:
                request = "PATCH", f"{path}/{previous['id']}", body
            await commit_report.write(self.api, (priority, report), shown, request)

    async def _build_check_run(self, commit_report: CommitReport, report: JobReport) -> dict[str, Any]:
        run, job, status = report.run, report.job, report.status
        steps = [item for item in await commit_report.fetch_steps(run.run) if job is None or is_part_of(item.id, job)]
        # GitHub appends the annotations of each write, so only the final one has any.
        annotations = () if report.state == "pending" else collect_annotations(run, steps)
        located = [item for item in annotations if item.file and item.line]
        body: dict[str, Any] = {
            "name": report.context,
            "external_id": f"{run.run}/{job.id if job else ''}"[:200],
            "status": "in_progress" if report.state == "pending" else "completed",
            "output": {
                "title": await commit_report.describe(report) or status,
                "summary": format_summary(
                    run, steps, commit_report.commit, self.api.host, quotes_output=commit_report.quotes_output
                ),
                "annotations": [_encode_annotation(item) for item in located[:CHECK_ANNOTATIONS_MAX]],
            },
        }
        if body["status"] == "completed":
            body["conclusion"] = _get_conclusion(report)
        if url := commit_report.get_run_url(run.run):
            body["details_url"] = url
        subject = job or run
        started = job.started_at if job else run.submitted_at
        if started:
            body["started_at"] = started
        if body["status"] == "completed" and subject.ended_at:
            body["completed_at"] = subject.ended_at
        return body


def _get_conclusion(report: JobReport) -> str | None:
    if report.state == "pending":
        return None
    return "failure" if report.is_incomplete and report.state == "error" else _CONCLUSIONS[report.status]


def _is_shown(report: JobReport, check_run: Mapping[str, Any]) -> bool:
    """Return whether a check run matches a report in the parts whose change is worth a request."""
    run = str(check_run.get("external_id")).partition("/")[0]  # a job's ID changes when it is expanded or approved
    wanted = _get_conclusion(report), report.run.run, _summarize_title(report.description)
    return (check_run.get("conclusion"), run, _summarize_title(_get_title(check_run))) == wanted


def _summarize_title(title: str) -> tuple[bool, str]:
    return title.startswith(PROVISIONAL_LABEL), title if title.startswith(QUORUM_WAIT) else ""


def _get_title(check_run: Mapping[str, Any]) -> str:
    return str(check_run.get("output", {}).get("title") or "")


def _parse_status(status: Mapping[str, Any]) -> tuple[int, str, ShownStatus]:
    state = status.get("state") or status["status"]
    return int(status["id"]), status["context"], ShownStatus(state, strip_cause(status["description"] or ""))


def _encode_annotation(annotation: Annotation) -> dict[str, object]:
    message, title = strip_control_characters(annotation.message), strip_control_characters(annotation.title)
    value: dict[str, object] = {
        "path": annotation.file,
        "start_line": annotation.line,
        "end_line": annotation.end_line or annotation.line,
        "annotation_level": _LEVELS[annotation.level],
        "message": truncate_to_bytes(message or title or annotation.level, MARKDOWN_BYTES_MAX),
    }
    if title:
        value["title"] = title[:ANNOTATION_TITLE_CHARS_MAX]
    if annotation.column and annotation.end_line in (None, annotation.line):
        value |= {"start_column": annotation.column, "end_column": annotation.end_column or annotation.column}
    return value
