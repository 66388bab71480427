"""The queries of the home page.

Its rows come from the index alone. What needs the records of runs is a separate query, for the rows on the screen.
"""

from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from statistics import median
from typing import Final, Literal

import trio

from coterie.cluster.overview.insights.deployments import CurrentDeployments, find_current_deployments, select_deploying
from coterie.cluster.overview.insights.sources import Sources
from coterie.cluster.overview.repositories import Selection
from coterie.cluster.overview.run_index import IndexEntry
from coterie.cluster.overview.views import CommitView, RunRow
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.scheduling.runs.run import Run, RunStatus

RESULTS_SHOWN: Final = 15
FAILURES_SHOWN: Final = 10
"""The number of broken default branches, and separately of failing pull requests, that the home page lists."""
PULL_REQUESTS_INSPECTED_MAX: Final = 200
"""The number of failing pull requests that are searched for those of a person."""
APPROVALS_INSPECTED_MAX: Final = 100
"""The number of runs that wait for approval, newest first, for which the viewer's right to approve is checked."""
DETAILS_MAX: Final = 25
"""The number of repositories in one request for details."""
DEPLOYMENTS_INSPECTED_MAX: Final = 200
"""The number of a repository's newest runs, apart from pull requests, in which its row looks for deployments."""
CACHED_MAX: Final = 1024
COMMANDS_SHOWN: Final = 8
"""The number of commands and maps in progress, and separately of those that have ended."""
COMMANDS_INSPECTED_MAX: Final = 2000
"""The number of the newest runs in which the home page looks for them."""

ListApprovable = Callable[[Run], Awaitable[Container[str]]]


@dataclass(frozen=True, slots=True)
class RepositoryRow:
    """A repository, with the `status` of its default branch and the `run` that decides it.

    `results` are the statuses of the newest runs on that branch, or on any if it has none, oldest first.
    """

    repository: str
    default_branch: str
    problems: tuple[str, ...]
    run: str | None
    status: RunStatus | None
    is_provisional: bool
    awaits_approval: bool
    results: tuple[RunStatus, ...]
    open_pull_requests: int
    last_run_ms: int | None


@dataclass(frozen=True, slots=True)
class HomeView:
    """All repositories by name, and the newest failed run of the broken default branches and failing pull requests.

    A signed-in person gets their own pull requests, and the branches of the repositories to which they can write.
    """

    repositories: tuple[RepositoryRow, ...]
    broken_branches: tuple[RunRow, ...]
    broken_branches_total: int
    failing_pull_requests: tuple[RunRow, ...]
    failing_pull_requests_total: int
    again_s: float | None = None
    commands: tuple[RunRow, ...] = ()
    """The newest runs of `coterie exec` and of maps, with those in progress first. Only the owner gets them."""
    schema: Literal["coterie.home/1"] = "coterie.home/1"


@dataclass(frozen=True, slots=True)
class RepositoryDetail:
    """The median duration of a repository's most frequent workflow, and the commit in each of its environments.

    `name_in_runs` is the name under which its newest run, and thus its deployments, are listed.
    """

    repository: str
    name_in_runs: str
    workflow: str
    typical_s: float | None
    deployed: Mapping[str, CommitView]
    interrupted: Mapping[str, str]
    """By environment, the machine on which a later deployment was interrupted."""


@dataclass(frozen=True, slots=True)
class RepositoryDetailsView:
    """The details of those requested repositories that exist."""

    repositories: tuple[RepositoryDetail, ...]
    schema: Literal["coterie.repository-details/1"] = "coterie.repository-details/1"


@dataclass(frozen=True, slots=True)
class ApprovalRow:
    """A job that the viewer may approve. The row of its `run` has the inputs."""

    run: RunRow
    job: str
    name: str
    environments: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ApprovalsView:
    """The jobs that the viewer may approve, newest first."""

    approvals: tuple[ApprovalRow, ...]
    schema: Literal["coterie.approvals/1"] = "coterie.approvals/1"


class HomeQueries:
    """Builds the views above from a refreshed index."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._replica = sources.service.peer.node
        self._deployed = BoundedCache[str, tuple[list[IndexEntry], CurrentDeployments]](CACHED_MAX)

    async def summarize(self, selections: Sequence[Selection], login: str, writable: Container[str]) -> HomeView:
        """Without a `login`, the viewer owns the machine. Their forge account is unknown, so all failures count."""
        rows, repositories = self._sources.rows, list[RepositoryRow]()
        broken, failing = list[IndexEntry](), list[IndexEntry]()
        for item in sorted(selections, key=lambda item: item.name.casefold()):
            await trio.lowlevel.checkpoint()
            repositories.append(self._build_row(item))
            if not login or (item.view and item.view.id in writable):
                broken += self._select_failure(item.latest)
            failing += [entry for latest in item.pull_requests.values() for entry in self._select_failure(latest)]
        for entries in (broken, failing):
            entries.sort(key=lambda entry: -entry.origin.submitted_ms)
        if login:
            del failing[PULL_REQUESTS_INSPECTED_MAX:]
            await rows.fetch_plans(failing)
            failing = [entry for entry in failing if rows.get_commit(entry).author.casefold() == login.casefold()]
        shown = await rows.build_rows([*broken[:FAILURES_SHOWN], *failing[:FAILURES_SHOWN]])
        split = min(len(broken), FAILURES_SHOWN)
        commands = () if login else await rows.build_rows(self._select_commands())
        return HomeView(tuple(repositories), shown[:split], len(broken), shown[split:], len(failing), commands=commands)

    def _select_commands(self) -> list[IndexEntry]:
        newest = islice(self._sources.index.iter_newest(), COMMANDS_INSPECTED_MAX)
        entries = [entry for entry in newest if entry.run.kind != "workflow"]
        active = [entry for entry in entries if entry.status in ("queued", "running")]
        ended = [entry for entry in entries if entry.status not in ("queued", "running")]
        return active[:COMMANDS_SHOWN] + ended[:COMMANDS_SHOWN]

    def _select_failure(self, latest: Sequence[IndexEntry]) -> list[IndexEntry]:
        """Return the first failed run, if any. A timeout counts."""
        unsuccessful = (entry for entry in latest if entry.status != "success")
        return [entry for entry in unsuccessful if self._sources.index.get_reported_status(entry) == "failure"][:1]

    def _build_row(self, item: Selection) -> RepositoryRow:
        failed = self._select_failure(item.latest)
        latest = next(iter(failed or item.latest), None)
        return RepositoryRow(
            repository=item.name,
            default_branch=item.branch,
            problems=item.problems,
            run=latest.run.id if latest else None,
            status="failure" if failed else latest.status if latest else None,
            is_provisional=latest is not None and self._replica.finality.get_state(latest.run) == "provisional",
            awaits_approval=latest is not None and self._awaits_approval(latest),
            results=tuple(entry.status for entry in reversed(item.results[:RESULTS_SHOWN])),
            open_pull_requests=len(item.pull_requests),
            last_run_ms=item.entries[0].origin.submitted_ms if item.entries else None,
        )

    def _awaits_approval(self, entry: IndexEntry) -> bool:
        return entry.status in ("queued", "running") and bool(self._sources.runs.get_pending_approvals(entry.run))

    async def list_details(self, selections: Sequence[Selection]) -> RepositoryDetailsView:
        details: list[RepositoryDetail] = []

        async def describe(item: Selection) -> None:
            deployed = await self._find_deployed(item)
            workflow, durations = item.measure_durations()
            typical_s = median(duration.seconds for duration in durations) if durations else None
            name_in_runs = item.entries[0].repository if item.entries else item.name
            details.append(
                RepositoryDetail(item.name, name_in_runs, workflow, typical_s, deployed.commits, deployed.interrupted)
            )

        async with trio.open_nursery() as nursery:  # each may wait for records from other machines
            for item in selections:
                nursery.start_soon(describe, item)
        return RepositoryDetailsView(tuple(sorted(details, key=lambda detail: detail.repository)))

    async def _find_deployed(self, item: Selection) -> CurrentDeployments:
        """The index replaces the entry of a run that changes, so a result holds for whoever sees the same entries."""
        newest = islice((entry for entry in item.entries if not entry.pull_request), DEPLOYMENTS_INSPECTED_MAX)
        entries = await select_deploying(self._sources, newest)
        cached = self._deployed.get(item.name)
        if cached is not None and list(map(id, cached[0])) == list(map(id, entries)):
            return cached[1]
        deployed = await find_current_deployments(self._sources, entries)
        if deployed.is_complete:
            self._deployed.put(item.name, (entries, deployed))
        return deployed

    async def list_approvals(self, list_approvable: ListApprovable | None) -> ApprovalsView:
        """Without `list_approvable`, the approver is this machine."""
        sources, approvals = self._sources, list[ApprovalRow]()
        entries = list(islice(filter(self._awaits_approval, sources.index.iter_newest()), APPROVALS_INSPECTED_MAX))
        for entry, view in zip(entries, await sources.rows.build_views(entries), strict=True):
            own = [job.id for job in view.jobs if self._replica.me in job.approvers]
            approvable = await list_approvable(entry.run) if list_approvable else own
            if jobs := [job for job in view.jobs if job.id in approvable]:
                [row] = await sources.rows.build_rows([entry])
                row = replace(row, inputs=sources.rows.get_inputs(entry))
                approvals += [ApprovalRow(row, job.id, job.name, job.environments) for job in jobs]
        return ApprovalsView(tuple(approvals))
