"""Builds the rows of run lists: a one-line summary of each run, with its failure or its reason for waiting."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.diagnosis.authority import name_initiators
from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.overview.breakages import Breakage
from coterie.cluster.overview.commits import CommitInfo, read_commit, read_inputs
from coterie.cluster.overview.failures import MESSAGE_CHARS_MAX, WAIT_S, FailureCache
from coterie.cluster.overview.run_index import IndexEntry
from coterie.cluster.overview.views import FailureView, RunRow
from coterie.cluster.runs.rollbacks import is_rollback
from coterie.cluster.view_builders import build_run_view
from coterie.cluster.views import RunView
from coterie.formats.humanize import format_binary_size, format_count, truncate_to_line
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.results import QUORUM_WAIT, is_overtaken, is_withdrawal
from coterie_protocols.scheduling.runs.run import Run

CONCURRENT_FETCHES_MAX: Final = 8
PLAN_RETRY_S: Final = 5.0


class RunRowBuilder:
    """Builds rows from index entries."""

    def __init__(self, service: DaemonService, failures: FailureCache) -> None:
        self._service = service
        self._replica = service.peer.node
        self._failures = failures

    async def build_rows(self, entries: Sequence[IndexEntry]) -> tuple[RunRow, ...]:
        """Return a row for each entry. The rows of finished runs are cached, so most are built only once."""
        rows = {entry.run.id: entry.row for entry in entries if entry.row is not None}
        runs = {
            run.run: run for run in await self.build_views([entry for entry in entries if entry.run.id not in rows])
        }
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._failures.fetch, runs.values())
            nursery.start_soon(self.fetch_plans, entries)
        return tuple(rows.get(entry.run.id) or self._build_row(entry, runs[entry.run.id]) for entry in entries)

    async def add_breakages(self, rows: Iterable[RunRow], breakages: Mapping[str, Breakage]) -> list[RunRow]:
        """Return the rows with their breakages, which are given by run ID. These change, so they are never cached."""
        await self.fetch_plans(entry for breakage in breakages.values() for entry in breakage.entries)
        return [
            replace(row, breakage=breakages[row.run].describe(self.get_commit)) if row.run in breakages else row
            for row in rows
        ]

    async def fetch_plans(self, entries: Iterable[IndexEntry]) -> None:
        """Fetch the plans that this machine lacks, because they name the commits. Wait at most WAIT_S."""
        now, limiter = trio.current_time(), trio.CapacityLimiter(CONCURRENT_FETCHES_MAX)

        async def fetch(entry: IndexEntry) -> None:
            assert entry.plan is not None, "get_commit has set it"
            async with limiter:
                entry.fetch_plan_at = now + PLAN_RETRY_S
                with suppress(UserError):  # the row has no commit until a member with the plan is reachable
                    submitter = entry.origin.submitter
                    await self._service.blob_fetcher.require((entry.plan,), (submitter,), member=submitter)

        with trio.move_on_after(WAIT_S):
            async with trio.open_nursery() as nursery:
                for entry in entries:
                    if self.get_commit(entry) is not entry.commit and entry.fetch_plan_at <= now:
                        nursery.start_soon(fetch, entry)
                    await trio.lowlevel.checkpoint()

    async def build_views(self, entries: Iterable[IndexEntry]) -> list[RunView]:
        """Return the current view of each run, yielding to other tasks between runs."""
        views: list[RunView] = []
        for entry in entries:
            views.append(self.build_view(entry.run))
            await trio.lowlevel.checkpoint()
        return views

    def _build_row(self, entry: IndexEntry, run: RunView) -> RunRow:
        commit = self.get_commit(entry)
        waiting = [] if any(job.status == "running" for job in run.jobs) else find_blocked_jobs(run.jobs)
        waiting.sort(key=lambda job: not job.reason.startswith(QUORUM_WAIT))
        callers = {job.id.rpartition(CALL_SEPARATOR)[0] for job in run.jobs}
        row = RunRow(
            run=run.run,
            workflow=run.workflow,
            status=run.status,
            event=run.event,
            branch=entry.branch,
            tag=entry.tag,
            commit=commit.sha,
            title=commit.title,
            submitter=self._replica.members.get_name(PeerId(run.submitter)),
            submitted_at=run.submitted_at,
            ended_at=run.ended_at,
            jobs=Counter(job.status for job in run.jobs),
            shown_jobs=Counter(job.status for job in run.jobs if job.id not in callers),
            failure=_describe_failed_items(run, self._failures.get(run)),
            why=next((job.reason for job in waiting if job.reason), None),
            is_trial=run.is_trial,
            is_debug=run.is_debug,
            is_shadow=run.is_shadow,
            repository=entry.repository,
            file=entry.file,
            actor=commit.actor,
            head=commit.head,
            head_branch=commit.head_branch,
            pull_request=entry.pull_request,
            run_attempt=run.run_attempt,
            is_automatic=run.occasion is not None,
            awaits_approval=any(job.approvers for job in run.jobs)
            and not any(job.status in ("queued", "running") for job in run.jobs),
            may_cancel=run.ended_at is None and self._may_cancel(entry.run),
            is_provisional=run.finality == "provisional",
            commit_url=commit.url,
            pull_request_url=commit.pull_request_url,
            requested_by=self.name_requester(entry),
            obsolete_reason=_find_obsolete_reason(run),
            cancelled_by=self._replica.members.get_name(PeerId(run.cancelled_by)) if run.cancelled_by else "",
            cancelled_at=run.cancelled_at,
            person=run.person.login if run.person else "",
            run_number=commit.run_number,
            items=_describe_items(run),
            is_command=run.is_command,
            kind=run.kind,
            is_rollback=is_rollback(entry.run, self._replica.runs),
        )
        if (
            run.ended_at is not None
            and entry.commit is not None
            and not row.is_provisional
            and self._failures.is_resolved(run)
        ):
            entry.row = row
        return row

    def name_requester(self, entry: IndexEntry) -> str:
        """Name who asked for a run. Only the actor of a polled event is more than the submitter's word."""
        assert entry.run.submission is not None, "only submitted runs are listed"
        replica = self._replica
        if initiators := replica.runs.list_initiators(entry.run):
            return name_initiators(replica, initiators)
        return self.get_commit(entry).actor if replica.coterie.repositories.is_fetched(entry.run) else ""

    def get_inputs(self, entry: IndexEntry) -> dict[str, str] | None:
        """Return the run's inputs, or None if its plan is not stored locally."""
        assert entry.run.submission is not None, "only submitted runs are listed"
        return read_inputs(self._service.blobs, entry.run.submission.op.plan)

    def _may_cancel(self, run: Run) -> bool:
        replica = self._replica
        return replica.members.may(replica.me, "submit") and replica.local.may_change(replica.runs.get_owners(run))

    def get_commit(self, entry: IndexEntry) -> CommitInfo:
        """Return the run's commit, which is empty if the plan is not stored locally."""
        blobs = self._service.blobs
        if entry.plan is None:
            assert entry.run.submission is not None, "only submitted runs are listed"
            entry.plan = entry.run.submission.op.plan
        if entry.commit is None and blobs.has(entry.plan):
            entry.commit = read_commit(blobs, entry.plan)
        return entry.commit or CommitInfo()

    def build_view(self, run: Run) -> RunView:
        """Return the current view of a run."""
        view = build_run_view(self._replica, run, self._service.peer.steps, trio.current_time())
        return self._service.add_maps(view)


def _describe_items(run: RunView) -> str:
    for entry in run.maps:
        if entry.output_bytes is not None:
            count = format_count(entry.total or 0, "item")
            done = count if entry.done == (entry.total or 0) else f"{entry.done:,} of {count}"
            if entry.failed and run.ended_at is None:  # afterwards, the row's failure counts them
                done += f", {entry.failed:,} failed"
            return f"{done}, {format_binary_size(entry.output_bytes)}" if entry.output_bytes else done
        if run.kind == "batches" and entry.total:
            return f"{entry.done:,} of {format_count(entry.total, 'item')}"
    return ""


def _describe_failed_items(run: RunView, failure: FailureView | None) -> FailureView | None:
    """The row already counts the items, and has little space for their error."""
    for entry in run.maps:
        if failure is not None and failure.job in (entry.id, entry.dispatcher) and entry.errors and not entry.problem:
            commonest = entry.errors[0]
            share = "" if commonest.count == entry.failed else f", {commonest.count:,} of them"
            return replace(
                failure,
                message=f"{entry.failed:,} failed{share} with: {truncate_to_line(commonest.error, MESSAGE_CHARS_MAX)}",
            )
    return failure


def _find_obsolete_reason(run: RunView) -> str:
    reasons = (job.reason for job in run.jobs if job.status == "cancelled")
    return next((reason for reason in reasons if is_overtaken(reason) or is_withdrawal(reason)), "")
