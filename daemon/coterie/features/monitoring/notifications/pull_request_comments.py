"""Shows the failures of a pull request in one comment, which is updated in place, for teammates who have no daemon."""

import hmac
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog

from coterie.cluster.diagnosis.run_results import has_failed_job
from coterie.features.monitoring.notifications.notification import ChangeSummary, format_error, format_tests
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer
from coterie.features.monitoring.settings import CommentMode
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.client.write_budget import RESERVED_WRITES
from coterie.forge.reporting.comment_authors import fetch_login, parse_comment
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run

"""`auto` comments only on private repositories, and only if no machine serves run links."""
MARKER: Final = "<!-- coterie: pull request -->"
COMMENT_BYTES_MAX: Final = 60_000
"""GitHub allows 65,536."""
CACHED_MAX: Final = 256
_SIGNATURE_CHARS: Final = 32

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class PullRequestCommenter:
    """Keeps the comment of each pull request in line with the newest runs of its workflows."""

    replica: ReplicaQueries
    summarizer: ChangeSummarizer
    mode: CommentMode
    get_link_url: Callable[[], str]
    _written: BoundedCache[tuple[str, int], str] = field(default_factory=lambda: BoundedCache(CACHED_MAX))
    """The last text for each repository ID and pull request number."""

    async def update(self, api: GitHubApi, run: Run) -> None:
        """Update the comment on the pull request that `run` belongs to, if any. May raise UserError."""
        repositories, runs = self.replica.coterie.repositories, self.replica.runs
        provenance = repositories.get_provenance(run)
        if provenance is None or not provenance.pull_request or not (runs.has_ended(run) or has_failed_job(run, runs)):
            return
        repository = repositories.get(provenance.repository_id)
        if repository is None or not self._is_enabled(repository.visibility):
            return
        summaries = [(other, await self.summarizer.summarize_run(other.id)) for other in self._list_newest(provenance)]
        if not summaries:
            return
        current = [(other, summary) for other, summary in summaries if summary.commit == summaries[0][1].commit]
        failures = sorted((summary for _, summary in current if summary.jobs), key=lambda summary: summary.workflow)
        is_finished = all(runs.has_ended(other) for other, _ in current)
        # Between its end and its seal, a healthy run is provisional for only a round trip, which is not worth an edit.
        is_provisional = any(
            summary.is_provisional and self.replica.finality.get_missing_voters(other) for other, summary in current
        )
        text = format_comment(summaries[0][1].commit, failures, is_finished, is_provisional)
        key = repository.id, provenance.pull_request
        if self._written.get(key) == text:
            return
        has_writes = api.writes_left > RESERVED_WRITES  # otherwise an existing comment is only kept correct
        try:
            await _write_comment(
                api,
                self.replica.coterie.id,
                repository.full_name,
                provenance.pull_request,
                text,
                may_create=bool(failures) and has_writes,
            )
        except ApiError as error:
            if not is_denied(error):
                raise
            log.warning(
                "cannot comment on a pull request",
                repository=repository.name,
                reason=error.message,
                hint="allow the token to write issues and pull requests, or set `pull_request_comments: never`",
            )
        else:
            self._written.put(key, text if has_writes else "")

    def may_quote_logs(self, visibility: str) -> bool:
        """Return whether comments and statuses may show lines of a log on a repository with this visibility."""
        return self.mode == "always" or (self.mode == "auto" and visibility == "private")

    def _is_enabled(self, visibility: str) -> bool:
        return self.may_quote_logs(visibility) and (self.mode == "always" or not self.get_link_url())

    def _list_newest(self, pull_request: Provenance) -> list[Run]:
        """Return the newest run of each workflow that a poller started for a pull request, newest commit first."""
        runs, newest = self.replica.runs, dict[tuple[str, str], Run]()
        candidates = [run for run in runs.all if _may_belong(run, pull_request.pull_request)]
        for run in sorted(
            candidates, key=lambda run: (_get_time(runs.get_original(run)), _get_time(run)), reverse=True
        ):
            assert run.origin is not None, "candidates have been submitted"
            if (key := (run.origin.file[1], run.origin.event)) in newest or not runs.is_faithful_rerun(run):
                continue
            provenance = self.replica.coterie.repositories.get_provenance(runs.get_original(run))
            if provenance and provenance.is_fetched and _identify(provenance) == _identify(pull_request):
                newest[key] = run
        return list(newest.values())


def _may_belong(run: Run, number: int) -> bool:
    """Return whether a run may belong to a pull request, judging only by the fields that are in memory."""
    if run.origin is None or run.invalidation or not run.origin.event.startswith("pull_request"):
        return False
    return run.origin.ref.startswith(f"refs/pull/{number}/") or not run.origin.ref.startswith("refs/pull/")


def _identify(provenance: Provenance) -> tuple[str, int]:
    return provenance.repository_id, provenance.pull_request


def _get_time(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0


def format_comment(
    commit: str, failures: Sequence[ChangeSummary], is_finished: bool, is_provisional: bool = False
) -> str:
    """Return the comment's Markdown. Text from workflows and jobs appears only inside code blocks."""
    subject = f"commit {commit[:12]}" if re.fullmatch("[0-9a-f]+", commit) else "the latest commit"
    outcome = "No job failed" if is_finished else "No job has failed so far"
    subject += " (provisional)" if is_provisional else ""
    text = f"{MARKER}\n**Coterie:** {'Jobs failed' if failures else outcome} for {subject}.\n"
    for section in (section for failure in failures for section in _format_failure(failure)):
        if len((text + section).encode()) > COMMENT_BYTES_MAX:
            return f"{text}\nFurther failures are omitted."
        text += section
    return text.rstrip()


def _format_failure(failure: ChangeSummary) -> Iterator[str]:
    for job in failure.jobs:
        heading = " / ".join(filter(None, (failure.title, job.title, job.step)))
        block = "\n".join((heading, "", *format_tests(job), *job.lines, format_error(job)))
        fence = "`" * (max([2, *map(len, re.findall("`+", block))]) + 1)
        yield f"\n{fence}text\n{block}\n{fence}\n"
    more = f"{failure.jobs_left_out} more jobs failed. " if failure.jobs_left_out else ""
    yield f"\n{more}Details: {f'<{failure.url}>' if failure.url else f'`{failure.command}`'}\n"


async def _write_comment(
    api: GitHubApi, coterie_id: str, repository: str, number: int, text: str, *, may_create: bool
) -> None:
    """Update the coterie's comment, or create it.

    Anyone can copy the marker. A comment therefore counts only if this account wrote it, or if it is signed for its
    author, which is how pollers with different accounts recognize each other's comment.
    """

    def sign(login: str) -> str:
        digest = hmac.digest(coterie_id.encode(), f"coterie comment {number} {login}".encode(), "sha256")
        return f"{MARKER}<!-- {digest.hex()[:_SIGNATURE_CHARS]} -->"

    path = f"/repos/{repository}/issues"
    comments = await api.list_all(f"{path}/{number}/comments", parse_comment)
    marked = [comment for comment in comments if comment.body.startswith(MARKER)]
    login = await fetch_login(api) if marked or may_create else ""
    own = next((comment for comment in marked if comment.is_by(login)), None)
    if own is None and not login and api.host.dialect.may_hide_own_login:
        own = next(iter(marked), None)
    if existing := own or next((comment for comment in marked if comment.body.startswith(sign(comment.login))), None):
        body = text.replace(MARKER, sign(existing.login), 1)
        try:
            if existing.body != body:
                await api.send("PATCH", f"{path}/comments/{existing.id}", {"body": body})
            return
        except ApiError as error:
            if own or not is_denied(error):  # otherwise this account may not edit the other account's comment
                raise
    if may_create:
        await api.send("POST", f"{path}/{number}/comments", {"body": text.replace(MARKER, sign(login), 1)})
