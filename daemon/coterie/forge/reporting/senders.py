"""Sends reports as commit statuses, which any token may write, or as checks, which GitHub lets only its Apps write.

Both first read what the service has, so that nothing is sent twice, also after another member has taken over.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Protocol

import structlog

from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.answers import ApiError
from coterie.forge.api import GitHubApi
from coterie.forge.reporting.reports import Commit, JobState, annotations_in, summary_of
from coterie_protocols.scheduling.step_records import Annotation

CHECK_ANNOTATIONS_MAX: Final = 50
"""GitHub takes no more in one request."""
MARK: Final = "<!-- coterie: {} -->"
"""Begins the comment with the summary of a workflow, by which it is found again."""
_LEVELS: Final = {"error": "failure", "warning": "warning", "notice": "notice"}
_CONCLUSIONS: Final = {"success": "success", "skipped": "skipped", "failure": "failure", "cancelled": "cancelled"}

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Finding:
    """All there is to say about a run. `steps` are those of the jobs that have ended."""

    run: RunView
    commit: Commit
    reports: Sequence[JobState]
    steps: Sequence[JobStepsView]


class Sender(Protocol):
    """A way to report."""

    async def send(self, finding: Finding) -> None:
        """Brings what the service shows up to date. Raises ApiError."""
        ...


@dataclass(slots=True)
class Statuses:
    """Commit statuses; what fails or warns is explained in a comment on the commit, to which they link."""

    api: GitHubApi

    async def send(self, finding: Finding) -> None:
        """Sends the statuses that differ from what the commit has."""
        commit = finding.commit
        place = f"/repos/{commit.repository}/commits/{commit.sha}/statuses"
        known = dict(reversed(await self.api.listed(place, _status)))  # the newest stand first, and count
        changed = [each for each in finding.reports if known.get(each.context) != (each.state, each.description)]
        if not changed:
            return
        url = await self._explained(finding)
        for report in changed:
            body = {"state": report.state, "context": report.context, "description": report.description}
            if url:
                body["target_url"] = url
            await self.api.send("POST", f"/repos/{commit.repository}/statuses/{commit.sha}", body)

    async def _explained(self, finding: Finding) -> str:
        """The address of the comment with the summary; empty where there is nothing to explain, or no comment."""
        is_over = finding.run.ended_at is not None
        if self.api.host.kind != "github" or not is_over:
            return ""
        if finding.run.status == "success" and not annotations_in(finding.steps):
            return ""
        commit, mark = finding.commit, MARK.format(finding.commit.workflow.replace("--", ""))
        body = {"body": f"{mark}\n{summary_of(finding.run, finding.steps, commit, self.api.host)}"}
        comments = f"/repos/{commit.repository}/commits/{commit.sha}/comments"
        try:
            found = await self.api.listed(comments, lambda each: (each["body"].startswith(mark), int(each["id"])))
            known = next((id_ for is_ours, id_ in found if is_ours), None)
            if known is None:
                answer = await self.api.send("POST", comments, body)
            else:
                answer = await self.api.send("PATCH", f"/repos/{commit.repository}/comments/{known}", body)
            with answer.read() as made:
                return str(made["html_url"])
        except ApiError as error:
            if error.status not in (403, 404):
                raise
            log.info("no comment explains the statuses", repository=commit.repository, reason=error.message)
            return ""


@dataclass(slots=True)
class CheckRuns:
    """Check runs, with annotations on their lines. `api` has a token of the GitHub App."""

    api: GitHubApi

    async def send(self, finding: Finding) -> None:
        """Creates or updates the check runs that differ from what the commit has."""
        commit = finding.commit
        place = f"/repos/{commit.repository}/commits/{commit.sha}/check-runs"
        found = await self.api.listed(place, lambda each: (each["name"], (int(each["id"]), each)), "check_runs")
        known = dict(reversed(found))
        for report in finding.reports:
            body = self._check(finding, report)
            if report.context not in known:
                body["head_sha"] = commit.sha
                await self._write("POST", f"/repos/{commit.repository}/check-runs", body)
                continue
            id_, before = known[report.context]
            if any(before.get(key) != body.get(key) for key in ("status", "conclusion", "external_id")):
                await self._write("PATCH", f"/repos/{commit.repository}/check-runs/{id_}", body)

    def _check(self, finding: Finding, report: JobState) -> dict[str, Any]:
        run, job = finding.run, report.job
        status = job.status if job else run.status
        steps = [each for each in finding.steps if job is None or each.id == job.id]
        body: dict[str, Any] = {
            "name": report.context,
            "external_id": f"{run.run}/{job.id if job else ''}"[:200],
            "status": {"waiting": "queued", "queued": "queued", "running": "in_progress"}.get(status, "completed"),
            "output": {
                "title": report.description or status,
                "summary": summary_of(run, steps, finding.commit, self.api.host),
                "annotations": [_annotation(each) for each in annotations_in(steps) if each.file and each.line],
            },
        }
        if body["status"] == "completed":
            body["conclusion"] = _CONCLUSIONS[status]
        shown = job or run
        started = job.started_at if job else run.submitted_at
        if started:
            body["started_at"] = started
        if body["status"] == "completed" and shown.ended_at:
            body["completed_at"] = shown.ended_at
        return body

    async def _write(self, method: str, path: str, body: Mapping[str, Any]) -> None:
        """Writes one check run; its annotations go in as many requests as they need."""
        rest = iter(body["output"]["annotations"])
        first = {**body, "output": {**body["output"], "annotations": list(islice(rest, CHECK_ANNOTATIONS_MAX))}}
        with (await self.api.send(method, path, first)).read() as written:
            place = path if method == "PATCH" else f"{path}/{written['id']}"
        while more := list(islice(rest, CHECK_ANNOTATIONS_MAX)):
            output = {**body["output"], "annotations": more}
            await self.api.send("PATCH", place, {"output": output})


def _status(status: Mapping[str, Any]) -> tuple[str, tuple[str, str]]:
    """The context of a commit status, and what it says there."""
    return status["context"], (status.get("state") or status["status"], status["description"] or "")


def _annotation(annotation: Annotation) -> dict[str, object]:
    value: dict[str, object] = {
        "path": annotation.file,
        "start_line": annotation.line,
        "end_line": annotation.end_line or annotation.line,
        "annotation_level": _LEVELS[annotation.level],
        "message": annotation.message or annotation.title or annotation.level,
    }
    if annotation.title:
        value["title"] = annotation.title
    if annotation.column and annotation.end_line in (None, annotation.line):
        value |= {"start_column": annotation.column, "end_column": annotation.end_column or annotation.column}
    return value
