"""Senders for commit statuses, which any token can write, and check runs, which only GitHub Apps can write.

Both read the current state from the forge first, so nothing is sent twice, even after another member takes over.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Protocol

import structlog

from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.api import GitHubApi
from coterie.forge.reporting.reports import Commit, JobReport, collect_annotations, format_summary
from coterie.forge.responses import ApiError
from coterie_protocols.scheduling.step_records import Annotation

CHECK_ANNOTATIONS_MAX: Final = 50
"""GitHub's limit per request."""
COMMENT_MARKER: Final = "<!-- coterie: {} -->"
"""The prefix of a workflow's summary comment, used to find the comment again."""
_LEVELS: Final = {"error": "failure", "warning": "warning", "notice": "notice"}
_CONCLUSIONS: Final = {"success": "success", "skipped": "skipped", "failure": "failure", "cancelled": "cancelled"}

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RunReport:
    """The data to report for a run. `steps` covers only finished jobs."""

    run: RunView
    commit: Commit
    reports: Sequence[JobReport]
    steps: Sequence[JobStepsView]


class ReportSender(Protocol):
    """A method of publishing reports on a forge."""

    async def send(self, run_report: RunReport) -> None:
        """Update the forge to match the report. Raise ApiError on failure."""
        ...


@dataclass(slots=True)
class CommitStatusSender:
    """A sender of commit statuses. The statuses link to a commit comment that explains failures and warnings."""

    api: GitHubApi

    async def send(self, run_report: RunReport) -> None:
        """Send the statuses that differ from the commit's current ones."""
        commit = run_report.commit
        path = f"/repos/{commit.repository}/commits/{commit.sha}/statuses"
        current = dict(
            reversed(await self.api.list_all(path, _parse_status))
        )  # the list is newest first, and the newest wins
        changed = [
            job_report
            for job_report in run_report.reports
            if current.get(job_report.context) != (job_report.state, job_report.description)
        ]
        if not changed:
            return
        url = await self._write_summary_comment(run_report)
        for report in changed:
            body = {"state": report.state, "context": report.context, "description": report.description}
            if url:
                body["target_url"] = url
            await self.api.send("POST", f"/repos/{commit.repository}/statuses/{commit.sha}", body)

    async def _write_summary_comment(self, run_report: RunReport) -> str:
        """Create or update the summary comment.

        Return its URL, or an empty string if no comment is needed or the token may not write one.
        """
        is_finished = run_report.run.ended_at is not None
        if self.api.host.kind != "github" or not is_finished:
            return ""
        if run_report.run.status == "success" and not collect_annotations(run_report.steps):
            return ""
        commit, marker = run_report.commit, COMMENT_MARKER.format(run_report.commit.workflow.replace("--", ""))
        body = {"body": f"{marker}\n{format_summary(run_report.run, run_report.steps, commit, self.api.host)}"}
        comments = f"/repos/{commit.repository}/commits/{commit.sha}/comments"
        try:
            candidates = await self.api.list_all(
                comments, lambda comment: (comment["body"].startswith(marker), int(comment["id"]))
            )
            comment_id = next((id_ for is_ours, id_ in candidates if is_ours), None)
            if comment_id is None:
                response = await self.api.send("POST", comments, body)
            else:
                response = await self.api.send("PATCH", f"/repos/{commit.repository}/comments/{comment_id}", body)
            with response.read() as saved_comment:
                return str(saved_comment["html_url"])
        except ApiError as error:
            if error.status not in (403, 404):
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

    async def send(self, run_report: RunReport) -> None:
        """Create or update the check runs that differ from the commit's current ones."""
        commit = run_report.commit
        path = f"/repos/{commit.repository}/commits/{commit.sha}/check-runs"
        check_runs = await self.api.list_all(
            path, lambda check_run: (check_run["name"], (int(check_run["id"]), check_run)), "check_runs"
        )
        existing = dict(reversed(check_runs))
        for report in run_report.reports:
            body = self._build_check_run(run_report, report)
            if report.context not in existing:
                body["head_sha"] = commit.sha
                await self._write("POST", f"/repos/{commit.repository}/check-runs", body)
                continue
            id_, previous = existing[report.context]
            if any(previous.get(key) != body.get(key) for key in ("status", "conclusion", "external_id")):
                await self._write("PATCH", f"/repos/{commit.repository}/check-runs/{id_}", body)

    def _build_check_run(self, run_report: RunReport, report: JobReport) -> dict[str, Any]:
        run, job = run_report.run, report.job
        status = job.status if job else run.status
        steps = [item for item in run_report.steps if job is None or item.id == job.id]
        body: dict[str, Any] = {
            "name": report.context,
            "external_id": f"{run.run}/{job.id if job else ''}"[:200],
            "status": {"waiting": "queued", "queued": "queued", "running": "in_progress"}.get(status, "completed"),
            "output": {
                "title": report.description or status,
                "summary": format_summary(run, steps, run_report.commit, self.api.host),
                "annotations": [
                    _encode_annotation(item) for item in collect_annotations(steps) if item.file and item.line
                ],
            },
        }
        if body["status"] == "completed":
            body["conclusion"] = _CONCLUSIONS[status]
        subject = job or run
        started = job.started_at if job else run.submitted_at
        if started:
            body["started_at"] = started
        if body["status"] == "completed" and subject.ended_at:
            body["completed_at"] = subject.ended_at
        return body

    async def _write(self, method: str, path: str, body: Mapping[str, Any]) -> None:
        """Write one check run, splitting its annotations across as many requests as needed."""
        remaining = iter(body["output"]["annotations"])
        first_body = {
            **body,
            "output": {**body["output"], "annotations": list(islice(remaining, CHECK_ANNOTATIONS_MAX))},
        }
        with (await self.api.send(method, path, first_body)).read() as written:
            check_run_path = path if method == "PATCH" else f"{path}/{written['id']}"
        while batch := list(islice(remaining, CHECK_ANNOTATIONS_MAX)):
            output = {**body["output"], "annotations": batch}
            await self.api.send("PATCH", check_run_path, {"output": output})


def _parse_status(status: Mapping[str, Any]) -> tuple[str, tuple[str, str]]:
    """Return the context of a commit status, with its state and description."""
    return status["context"], (status.get("state") or status["status"], status["description"] or "")


def _encode_annotation(annotation: Annotation) -> dict[str, object]:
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
