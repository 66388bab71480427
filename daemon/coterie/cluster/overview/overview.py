"""Implements the overview queries on the runs in this peer's clock."""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Final, NamedTuple, Protocol

import trio

from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.deleted_workflows import list_deleted_workflows
from coterie.cluster.diagnosis.failures import find_decisive_failures
from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.members.views import MemberView
from coterie.cluster.overview.breakages import find_breakage, list_branch_runs
from coterie.cluster.overview.commits import CommitInfo
from coterie.cluster.overview.explanations import explain_run
from coterie.cluster.overview.failures import FailureCache
from coterie.cluster.overview.home import ApprovalsView, HomeQueries, HomeView, ListApprovable, RepositoryDetailsView
from coterie.cluster.overview.insights.deployments import list_deployments, list_pending_deployments
from coterie.cluster.overview.insights.flaky_tests import find_test_histories
from coterie.cluster.overview.insights.sources import Sources
from coterie.cluster.overview.insights.timings import measure_timings
from coterie.cluster.overview.insights.views import DeploymentsView, HistoriesView, PendingDeploymentsView, TimingsView
from coterie.cluster.overview.log_pages import LogPages
from coterie.cluster.overview.planned_steps import PlannedSteps
from coterie.cluster.overview.repositories import (
    OWN_PAGE_ROWS_SHOWN,
    REPOSITORIES_MAX,
    ROWS_SHOWN,
    Selection,
    group_runs,
    summarize_repositories,
)
from coterie.cluster.overview.repository_names import map_listed_names
from coterie.cluster.overview.run_index import IndexEntry, RunFilter, RunIndex
from coterie.cluster.overview.run_rows import RunRowBuilder
from coterie.cluster.overview.views import (
    ExplainView,
    JobRow,
    NowView,
    RepositorySummariesView,
    RunRow,
    RunRowsView,
)
from coterie.cluster.triggers.views import RepositoryView
from coterie.cluster.views import JobView, RunView
from coterie.formats.short_names import matches_tail, name_run
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId

JOBS_SHOWN: Final = 100
"""The maximum number of running jobs, and separately of waiting jobs, in the overview."""
SKIPPED_INSPECTED_MAX: Final = 20
"""How many skipped runs of a workflow are searched for an earlier failure. Each has to be loaded."""
FAILED_SHOWN: Final = 10
IDLE_SHOWN: Final = 12
"""The maximum number of machines in each of the free, draining and offline groups."""
ONLINE_STATES: Final = frozenset({"self", "alive"})
RUNS_INSPECTED_MAX: Final = 300
"""The maximum number of unfinished runs to inspect. Each additional run is counted as one waiting job."""
IDLE_RATIO: Final = 4
"""The ratio of idle time to snapshot build time. A busy daemon spends at most a fifth of its time on snapshots."""
SNAPSHOT_TTL_S: Final = 2.0
"""The maximum age of a snapshot. It is rebuilt at this age even if nothing changed, to update heartbeat times."""
PLANS_PER_CHECKPOINT: Final = 20
"""The number of plans that a search reads (in a few milliseconds) before yielding to other tasks."""
COMMITS_SEARCHED_MAX: Final = 1_000
"""The number of recent runs that can be searched by commit.

A search by commit must read each run's plan, so older runs match only by name.
"""


class OverviewQueries(Protocol):
    """The queries behind the overview routes. Errors are UserErrors."""

    @property
    def logs(self) -> LogPages:
        """Line-based access to job logs."""
        ...

    async def get_snapshot(self) -> NowView:
        """Return the current activity of the coterie."""
        ...

    async def list_rows(self, run_filter: RunFilter, before: str, limit: int) -> RunRowsView:
        """Return matching runs, newest first, optionally only those older than `before`. May raise NotFound."""
        ...

    async def summarize_repositories(
        self, recorded: Sequence[RepositoryView], name: str = ""
    ) -> RepositorySummariesView:
        """Return the state of the `recorded` repositories and of any others that have runs, or of only `name`."""
        ...

    async def get_home(
        self, recorded: Sequence[RepositoryView], login: str = "", writable: Container[str] = ()
    ) -> HomeView:
        """Return the home page of this machine's owner, or of a person, given the IDs of their repositories."""
        ...

    async def list_details(self, recorded: Sequence[RepositoryView], names: Sequence[str]) -> RepositoryDetailsView:
        """Return the typical duration and the deployed commits of some repositories."""
        ...

    async def list_approvals(self, list_approvable: ListApprovable | None = None) -> ApprovalsView:
        """Return the jobs that this machine may approve, or those that `list_approvable` selects."""
        ...

    async def get_row(self, run: str) -> RunRow:
        """Return the summary of a run. May raise NotFound."""
        ...

    def explain(self, run: str) -> ExplainView:
        """Explain why the jobs of a run are waiting. May raise NotFound."""
        ...

    async def find_test_histories(self, run: str) -> HistoriesView:
        """Return the recent history of a run's failed and flaky tests. May raise NotFound."""
        ...

    async def list_pending_deployments(self, run: str) -> PendingDeploymentsView:
        """Return what the approvals that a run is waiting for would deploy. May raise NotFound."""
        ...

    async def list_deployments(self, repository: str) -> DeploymentsView:
        """Return the current and the recent deployments of each environment of a repository."""
        ...

    async def measure_timings(self, repository: str) -> TimingsView:
        """Return the trends of queue time and run time of a repository's workflows and jobs."""
        ...


class _Snapshot(NamedTuple):
    """A cached `NowView`, with the index version that it reflects and the start and end time of its build."""

    version: int
    started_at: float
    ended_at: float
    view: NowView


class OverviewService:
    """Implements `OverviewQueries` on top of a `DaemonService`."""

    def __init__(self, service: DaemonService) -> None:
        self._service = service
        self._replica = service.peer.node
        self._index = RunIndex(
            self._replica.runs, service.peer.node.changes, lambda: map_listed_names(self._replica.coterie.repositories)
        )
        self.logs = LogPages(service, service.has_log, PlannedSteps(self._replica.runs, service.blobs).get_titles)
        self._failures = FailureCache(service, self.logs)
        self._rows = RunRowBuilder(service, self._failures)
        self._sources = Sources(service, self._index, self._rows)
        self._home = HomeQueries(self._sources)
        self._snapshot: _Snapshot | None = None
        self._lock = trio.Lock()

    async def get_snapshot(self) -> NowView:
        """Return the current activity of the coterie."""
        async with self._lock:  # Concurrent requests share the snapshot that the first one builds.
            await self._index.refresh()
            last, now = self._snapshot, trio.current_time()
            if last is not None and last.version == self._index.version and now < last.started_at + SNAPSHOT_TTL_S:
                return last.view
            if last is not None:
                await trio.sleep_until(last.ended_at + IDLE_RATIO * (last.ended_at - last.started_at))
                await self._index.refresh()
            version, started_at = self._index.version, trio.current_time()
            view = await self._build_snapshot()
            self._snapshot = _Snapshot(version, started_at, trio.current_time(), view)
            return view

    async def _build_snapshot(self) -> NowView:
        started = [entry for entry in self._index.iter_newest() if entry.status == "running"]
        queued = [entry for entry in self._index.iter_newest() if entry.status == "queued"]
        runs = await self._rows.build_views([*started, *reversed(queued)][:RUNS_INSPECTED_MAX])
        uninspected = len(started) + len(queued) - len(runs)
        running = [self._build_job_row(run, job) for run in runs for job in run.jobs if job.status == "running"]
        listed = {(row.run, row.job) for row in running}
        running += [row for row in await self._build_stopping_rows() if (row.run, row.job) not in listed]
        inputs = await self._fetch_inputs_to_approve(runs)
        waiting = [
            self._build_job_row(run, job, inputs.get(run.run)) for run in runs for job in find_blocked_jobs(run.jobs)
        ]
        failing = {run.run for run in runs if find_decisive_failures(run)}
        deleted = list_deleted_workflows(self._service.peer.node)
        existing = (
            entry for entry in self._index.iter_newest() if (entry.repository, entry.branch, entry.file) not in deleted
        )
        failed = list(find_unresolved_failures(existing, self._index.get_reported_status, failing))
        rows = await self._rows.build_rows(failed[:FAILED_SHOWN])
        machines = self._service.list_members()
        busy, free, draining, offline = partition_machines(machines, {job.peer for job in running})
        return NowView(
            machines=(*busy, *free[:IDLE_SHOWN], *draining[:IDLE_SHOWN], *offline[:IDLE_SHOWN]),
            running=tuple(sorted(running, key=lambda job: job.started_at or "")[:JOBS_SHOWN]),
            failed=rows,
            waiting=tuple(sorted(waiting, key=lambda job: (not job.asks, job.submitted_at))[:JOBS_SHOWN]),
            totals={
                "machines": len(machines),
                "free": len(free),
                "draining": sum(member.draining for member in draining),
                "paused": sum(not member.draining for member in draining),
                "away": len(offline),
                "running": len(running),
                "failed": len(failed),
                "waiting": len(waiting) + uninspected,
            },
            again_s=self._get_retry_delay(rows),
        )

    async def _build_stopping_rows(self) -> list[JobRow]:
        """Return the cancelled jobs that still occupy their machines, with the reason in place of the step."""
        if not (claims := self._replica.capacity.find_stopping_tasks()):
            return []
        ids = {run_id for run_id, _ in claims}
        rows: list[JobRow] = []
        for run in await self._rows.build_views([entry for entry in self._index.iter_newest() if entry.run.id in ids]):
            for job in run.jobs:
                if claim := claims.get((RunId(run.run), job.id)):
                    started_at = format_rfc3339(claim.header.time_ms)
                    stopping = replace(job, status="running", peer=claim.author, started_at=started_at, step=job.reason)
                    rows.append(self._build_job_row(run, stopping))
        return rows

    async def _fetch_inputs_to_approve(self, runs: Iterable[RunView]) -> dict[str, Mapping[str, str] | None]:
        """Return the inputs of the runs that wait for this machine's approval, by ID."""
        asking = (run for run in runs if any(self._replica.me in job.approvers for job in run.jobs))
        entries = [self._index.get_entry(run.run) for run in asking]
        await self._rows.fetch_plans(entries)
        inputs: dict[str, Mapping[str, str] | None] = {}
        for entry in entries:
            inputs[entry.run.id] = self._rows.get_inputs(entry)
            await trio.lowlevel.checkpoint()
        return inputs

    async def list_rows(self, run_filter: RunFilter, before: str, limit: int) -> RunRowsView:
        """Return matching runs, newest first, optionally only those older than `before`. May raise NotFound."""
        await self._index.refresh()
        matches = await self._find_runs(run_filter, before, limit + 1)
        names = self._index.get_filter_options()
        rows = await self._rows.build_rows(matches[:limit])
        next_, again_s = rows[-1].run if len(matches) > limit else None, self._get_retry_delay(rows)
        return RunRowsView(rows, next_, names.workflows, names.branches, names.tags, again_s, names.repositories)

    async def summarize_repositories(
        self, recorded: Sequence[RepositoryView], name: str = ""
    ) -> RepositorySummariesView:
        """Return the state of the `recorded` repositories and of any others that have runs, or of only `name`."""
        selections = await self._select(recorded, [name] if name else None)
        full_names = [view.repository for view in recorded if matches_tail(name, view.repository)]
        if not selections and len(full_names) == 1:
            selections = await self._select(recorded, full_names)
        count = OWN_PAGE_ROWS_SHOWN if name else ROWS_SHOWN
        summaries = await summarize_repositories(selections[:REPOSITORIES_MAX], self._index, self._rows, count)
        rows = (row for summary in summaries for row in (*summary.latest, *summary.recent))
        return RepositorySummariesView(tuple(summaries), len(selections), self._get_retry_delay(rows))

    async def get_home(
        self, recorded: Sequence[RepositoryView], login: str = "", writable: Container[str] = ()
    ) -> HomeView:
        view = await self._home.summarize(await self._select(recorded), login, writable)
        return replace(view, again_s=self._get_retry_delay((*view.broken_branches, *view.failing_pull_requests)))

    async def list_details(self, recorded: Sequence[RepositoryView], names: Sequence[str]) -> RepositoryDetailsView:
        return await self._home.list_details(await self._select(recorded, names))

    async def list_approvals(self, list_approvable: ListApprovable | None = None) -> ApprovalsView:
        await self._index.refresh()
        return await self._home.list_approvals(list_approvable)

    async def _select(self, recorded: Sequence[RepositoryView], names: Sequence[str] | None = None) -> list[Selection]:
        await self._index.refresh()
        views, deleted = {view.repository: view for view in recorded}, list_deleted_workflows(self._replica)
        wanted, selections = {name.lower() for name in names or ()}, list[Selection]()
        for name, entries in group_runs(recorded, self._index).items():
            aliases = (name, *views[name].bound_names) if name in views else (name,)
            if names is None or not wanted.isdisjoint(map(str.lower, aliases)):
                selections.append(Selection(name, views.get(name), entries, self._replica, deleted))
                await trio.lowlevel.checkpoint()
        return selections

    def _get_retry_delay(self, rows: Iterable[RunRow]) -> float | None:
        return self._failures.get_retry_delay(row.run for row in rows)

    async def _find_runs(self, run_filter: RunFilter, before: str, count: int) -> list[IndexEntry]:
        matches: list[IndexEntry] = []
        text = run_filter.text.casefold()
        candidates = self._index.iter_matches(run_filter, before)
        newest = list(islice(candidates, COMMITS_SEARCHED_MAX))
        await self._rows.fetch_plans(entry for entry in newest if entry.needs_commit(run_filter))
        for number, entry in enumerate(chain(newest, candidates)):
            if entry.needs_results(run_filter):
                if entry.reported_status is None:  # the run's records have to be loaded
                    await trio.lowlevel.checkpoint()
                if self._index.get_reported_status(entry) != run_filter.status:
                    continue
            is_recent, needs_commit = number < COMMITS_SEARCHED_MAX, entry.needs_commit(run_filter)
            if (
                not needs_commit or (is_recent and entry.matches_commit(run_filter, self._rows.get_commit(entry)))
            ) and (not text or text in self._build_search_text(entry, is_recent)):
                matches.append(entry)
                if len(matches) == count:
                    break
            if (text or (needs_commit and is_recent)) and number % PLANS_PER_CHECKPOINT == PLANS_PER_CHECKPOINT - 1:
                await trio.lowlevel.checkpoint()
        return matches

    def _build_search_text(self, entry: IndexEntry, with_commit: bool) -> str:
        assert entry.run.origin is not None, "only submitted runs are listed"
        commit = self._rows.get_commit(entry) if with_commit else CommitInfo()
        submitter = self._replica.members.get_name(entry.run.origin.submitter)
        name = name_run(entry.workflow, commit.run_number)
        return f"{entry.search_text}\0{name}\0{commit.sha}\0{commit.title}\0{commit.actor}\0{submitter}".casefold()

    async def get_row(self, run: str) -> RunRow:
        """Return the summary of a run. May raise NotFound."""
        await self._index.refresh()
        entry = self._index.get_entry(self._service.run(run).run)
        [row] = await self._rows.build_rows([entry])
        if row.failure is not None:
            related = (other for other in self._index.iter_newest() if other.repository == entry.repository)
            history = list_branch_runs(related, entry.branch, self._replica.runs)
            if breakage := find_breakage(entry, history, self._index.get_reported_status):
                [row] = await self._rows.add_breakages([row], {row.run: breakage})
        return replace(row, inputs=self._rows.get_inputs(entry))

    def explain(self, run: str) -> ExplainView:
        """Explain why the jobs of a run are waiting. May raise NotFound."""
        return explain_run(self._service, self._service.run(run))

    async def find_test_histories(self, run: str) -> HistoriesView:
        """Return the recent history of a run's failed and flaky tests. May raise NotFound."""
        await self._index.refresh()
        return await find_test_histories(self._sources, self._index.get_entry(self._service.run(run).run))

    async def list_pending_deployments(self, run: str) -> PendingDeploymentsView:
        """Return what the approvals that a run is waiting for would deploy. May raise NotFound."""
        await self._index.refresh()
        return await list_pending_deployments(self._sources, self._index.get_entry(self._service.run(run).run))

    async def list_deployments(self, repository: str) -> DeploymentsView:
        """Return the current and the recent deployments of each environment of a repository."""
        await self._index.refresh()
        return await list_deployments(self._sources, repository)

    async def measure_timings(self, repository: str) -> TimingsView:
        """Return the trends of queue time and run time of a repository's workflows and jobs."""
        await self._index.refresh()
        return await measure_timings(self._sources, repository)

    def _build_job_row(self, run: RunView, job: JobView, inputs: Mapping[str, str] | None = None) -> JobRow:
        entry, asks = self._index.get_entry(run.run), self._replica.me in job.approvers
        return JobRow(
            run=run.run,
            workflow=run.workflow,
            job=job.id,
            status=job.status,
            peer=job.peer,
            machine=self._replica.members.get_name(PeerId(job.peer)) if job.peer else "",
            started_at=job.started_at,
            submitted_at=run.submitted_at,
            step=job.step,
            why=job.reason,
            asks=asks,
            repository=entry.repository,
            commit=self._rows.get_commit(entry).head,
            environments=job.environments,
            pauses=job.pauses,
            name=job.name,
            requested_by=self._rows.name_requester(entry),
            inputs=inputs if asks else None,
            is_internal=run.is_command or any(job.id in (each.dispatcher, *each.parts) for each in run.maps),
        )


def partition_machines(
    members: Iterable[MemberView], running_on: Container[str | None]
) -> tuple[list[MemberView], list[MemberView], list[MemberView], list[MemberView]]:
    """Split the machines into four lists: busy, free, draining or paused, and offline."""
    members = tuple(members)
    idle = [member for member in members if member.peer not in running_on]
    return (
        [member for member in members if member.peer in running_on],
        [member for member in idle if member.state in ONLINE_STATES and member.slots and not member.draining],
        [member for member in idle if member.state in ONLINE_STATES and (member.draining or member.paused)],
        [member for member in idle if member.state not in ONLINE_STATES],
    )


def find_unresolved_failures(
    newest: Iterable[IndexEntry], get_status: Callable[[IndexEntry], str], failing: Container[str]
) -> Iterator[IndexEntry]:
    """Yield the failed runs that have no newer success or failure of the same workflow on the same branch or tag.

    `failing` contains the IDs of unfinished runs that already have a failed job. A trial run resolves only the
    failures of other trial runs.
    """
    seen: set[tuple[tuple[str, str], str, str, str]] = set()
    seen_in_trials: set[tuple[tuple[str, str], str, str, str]] = set()
    skipped = Counter[tuple[tuple[str, str], str, str, str]]()
    for entry in newest:
        assert entry.run.origin is not None, "only submitted runs are listed"
        key = (entry.run.origin.file, entry.workflow, entry.branch, entry.tag)
        seen_alike = seen_in_trials if entry.run.origin.is_trial else seen
        if key in seen or key in seen_alike:
            continue
        status = get_status(entry)
        has_failed = entry.run.id in failing or status == "failure"
        if has_failed:
            yield entry
        skipped[key] += status == "skipped"
        if has_failed or status == "success" or skipped[key] >= SKIPPED_INSPECTED_MAX:
            seen_alike.add(key)
