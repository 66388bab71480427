"""Derives what is deployed from the results of the jobs that have an environment.

Pruned runs are omitted, as is a run with `--placement run` whose machine was lost. The commits between two deployments
come from the pushes that started runs, so that list can be incomplete.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice, takewhile
from typing import Final

import trio

from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.overview.breakages import COMMITS_SHOWN, trace_pushes
from coterie.cluster.overview.commits import CommitInfo
from coterie.cluster.overview.insights.deployed_jobs import (
    DeployedJob,
    is_trusted,
    list_deployed_jobs,
    may_have_deployments,
)
from coterie.cluster.overview.insights.sources import Sources
from coterie.cluster.overview.insights.views import (
    DeploymentsView,
    DeploymentView,
    EnvironmentHistoryView,
    PendingDeploymentsView,
    PendingDeploymentView,
    WaitingDeploymentView,
)
from coterie.cluster.overview.run_index import IndexEntry
from coterie.cluster.overview.views import CommitView
from coterie.cluster.views import JobView
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import RunId
from coterie_protocols.scheduling.authority.approval import is_fork_request

ENVIRONMENTS_SHOWN: Final = 20
HISTORY_SHOWN: Final = 10
PUSHES_INSPECTED_MAX: Final = 200
WAITING_SHOWN: Final = 20
UNFINISHED_INSPECTED_MAX: Final = 200


async def list_deployments(sources: Sources, repository: str) -> DeploymentsView:
    """Return the current and the recent deployments of each environment, and those that are waiting."""
    found = list((await _find_deployments(sources, sources.iter_repository(repository))).items())[:ENVIRONMENTS_SHOWN]
    views: dict[str, EnvironmentHistoryView] = {}

    async def describe(name: str, deployments: Sequence[DeployedJob]) -> None:
        views[name] = await _describe_environment(sources, name, deployments)

    async with trio.open_nursery() as nursery:
        for name, deployments in found:
            nursery.start_soon(describe, name, deployments)
    environments = tuple(views[name] for name, _ in found if views[name].history)
    return DeploymentsView(repository, environments, await _list_waiting(sources, repository))


async def _list_waiting(sources: Sources, repository: str) -> tuple[WaitingDeploymentView, ...]:
    unfinished = (entry for entry in sources.iter_repository(repository) if entry.status in ("queued", "running"))
    entries = [
        entry
        for entry in islice(unfinished, UNFINISHED_INSPECTED_MAX)
        if is_trusted(entry.run) and not is_fork_request(entry.run)
    ]
    found: list[tuple[IndexEntry, JobView, tuple[str, ...]]] = []
    for entry, view in zip(entries, await sources.rows.build_views(entries), strict=True):
        for job in find_blocked_jobs(view.jobs):
            spec = entry.run.specs.get(job.id)
            if job.reason and (names := (spec.environment,) if spec and spec.environment else job.environments):
                found.append((entry, job, names))
    del found[WAITING_SHOWN:]
    await sources.rows.fetch_plans(entry for entry, _, _ in found)
    return tuple(
        WaitingDeploymentView(entry.run.id, job.id, job.name, names, job.reason, *_describe_source(sources, entry))
        for entry, job, names in found
    )


async def list_pending_deployments(sources: Sources, own: IndexEntry) -> PendingDeploymentsView:
    """Return the commits that separate a run from each environment for which it is waiting for approval."""
    gates = () if is_fork_request(own.run) else sources.runs.get_pending_approvals(own.run)
    if not (names := list(dict.fromkeys(name.lower() for _, gate in gates for name in gate.environments))):
        return PendingDeploymentsView(own.run.id, ())
    found = await _find_deployments(sources, sources.iter_repository(own.repository))
    entries = sources.iter_repository(own.repository)
    pushes = list(islice((e for e in entries if e.origin.event == "push" and e.branch), PUSHES_INSPECTED_MAX))
    await sources.rows.fetch_plans([own, *pushes])
    views: list[PendingDeploymentView] = []
    for name in names[:ENVIRONMENTS_SHOWN]:
        environment = await _describe_environment(sources, name, found.get(name, ()))
        current = environment.current
        view = _compare(sources, name, current, own, pushes) if current else PendingDeploymentView(name, None)
        tasks = [spec.id for spec, gate in gates if name in map(str.lower, gate.environments)]
        newer = [sources.runs.find_overtaking_run(own.run, [task]) for task in tasks]
        views.append(replace(view, overtaken_by=newer[0] if all(newer) else None, interrupted=environment.interrupted))
    return PendingDeploymentsView(own.run.id, tuple(views))


def _compare(
    sources: Sources, name: str, current: DeploymentView, own: IndexEntry, pushes: Sequence[IndexEntry]
) -> PendingDeploymentView:
    def index(entries: Iterable[IndexEntry]) -> dict[str, CommitInfo]:
        return {push.sha: push for push in map(sources.rows.get_commit, entries) if push.pushed}

    commit, deployed = sources.rows.get_commit(own), current.commit.sha
    commits, is_complete = trace_pushes(deployed, commit.head, index(pushes))
    removed, is_rollback = ([], False) if is_complete else trace_pushes(commit.head, deployed, index(pushes))
    if is_rollback:
        commits, is_complete = removed, True
    elif not is_complete and (run := sources.runs.get(RunId(current.run))):
        # The trail did not lead to the deployed commit, so older pushes may be deployed already.
        origin = sources.runs.get_original(run).origin
        newer = (entry for entry in pushes if origin and entry.origin.submitted_ms > origin.submitted_ms)
        commits, _ = trace_pushes(deployed, commit.head, index(entry for entry in newer if not entry.origin.rerun))
    url = commit.links.link_comparison(*((commit.head, deployed) if is_rollback else (deployed, commit.head)))
    is_complete = is_complete and len(commits) <= COMMITS_SHOWN and not (current.is_trial or own.origin.is_trial)
    return PendingDeploymentView(name, current, tuple(commits[:COMMITS_SHOWN]), is_complete, is_rollback, url)


async def select_deploying(sources: Sources, entries: Iterable[IndexEntry]) -> list[IndexEntry]:
    """Return the runs that have a job with an environment."""
    selected: list[IndexEntry] = []
    for entry in entries:
        if entry.has_environment is None:  # the run's records have to be loaded
            await trio.lowlevel.checkpoint()
            entry.has_environment = may_have_deployments(entry.run, sources.runs)
        if entry.has_environment:
            selected.append(entry)
    return selected


@dataclass(slots=True)
class CurrentDeployments:
    """The commit in each environment, and the machines of the deployments that were interrupted since."""

    commits: dict[str, CommitView] = field(default_factory=dict[str, CommitView])
    interrupted: dict[str, str] = field(default_factory=dict[str, str])
    is_complete: bool = True
    """Whether all data of the runs was available."""


async def find_current_deployments(sources: Sources, runs: Sequence[IndexEntry]) -> CurrentDeployments:
    """Return what these runs have left in each environment."""
    current = CurrentDeployments()
    for name, newest in sorted((await _find_deployments(sources, runs)).items())[:ENVIRONMENTS_SHOWN]:
        for item in newest:
            if item.is_interrupted:
                current.interrupted.setdefault(name, _name_machine(sources, item))
            if item.status != "success" or item.done is None:
                continue
            [jobs] = await sources.fetch_records([item.done])
            if all(job.is_deployment for job in jobs or () if job.id == item.id):
                await sources.rows.fetch_plans([item.entry])
                current.commits[name] = _describe_source(sources, item.entry)[1]
                current.is_complete &= jobs is not None and item.entry.commit is not None
                break
    return current


def _name_machine(sources: Sources, deployment: DeployedJob) -> str:
    return sources.service.peer.node.members.get_name(deployment.machine) if deployment.machine else ""


async def _find_deployments(sources: Sources, entries: Iterable[IndexEntry]) -> dict[str, list[DeployedJob]]:
    """Return the deployments of these runs by environment, newest first."""
    found: list[DeployedJob] = []
    stopping = sources.service.peer.node.capacity.find_stopping_tasks()
    for entry in await select_deploying(sources, entries):
        await trio.lowlevel.checkpoint()
        found += list_deployed_jobs(entry, sources.runs, stopping)
    by_environment = defaultdict[str, list[DeployedJob]](list)
    for deployment in sorted(found, key=lambda item: (-item.lamport, -item.ended_ms)):
        by_environment[deployment.environment].append(deployment)
    return {name: _order_by_grants(deployments) for name, deployments in by_environment.items()}


def _order_by_grants(newest: Sequence[DeployedJob]) -> list[DeployedJob]:
    """Put the protected jobs in the voters' order, which holds even if a result is late. Others keep their places."""
    granted = iter(sorted((item for item in newest if item.position), key=lambda item: -item.position))
    return [next(granted) if item.position else item for item in newest]


async def _describe_environment(sources: Sources, name: str, newest: Sequence[DeployedJob]) -> EnvironmentHistoryView:
    """Only the step records tell which jobs had `deployment: false`, so this reads pages until it has a success."""
    history: list[DeploymentView] = []
    current, remaining = None, list(newest)
    while remaining and (current is None or len(history) < HISTORY_SHOWN):
        page, remaining = remaining[:HISTORY_SHOWN], remaining[HISTORY_SHOWN:]
        records = iter(await sources.fetch_records([item.done for item in page if item.done]))
        await sources.rows.fetch_plans(item.entry for item in page)
        for item in page:
            jobs = next(records) if item.done else None
            own = next((job for job in jobs or () if job.id == item.id), None)
            if own is None or own.is_deployment:
                history.append(_describe(sources, item, own.environment_url if own else ""))
        current = next((view for view in history if view.status == "success"), None)
        if len(history) >= HISTORY_SHOWN:
            remaining = [item for item in remaining if item.status == "success" or item.is_interrupted]
    newer = takewhile(lambda view: view is not current, history)
    interrupted = next((view for view in newer if view.is_interrupted), None)
    return EnvironmentHistoryView(name, current, tuple(history[:HISTORY_SHOWN]), interrupted)


def _describe_source(sources: Sources, entry: IndexEntry) -> tuple[str, CommitView]:
    """Return the ref and the commit of a run."""
    commit = sources.rows.get_commit(entry)
    return entry.branch or entry.tag or commit.head_branch, CommitView(
        commit.head, commit.title, commit.author, commit.url
    )


def _describe(sources: Sources, deployment: DeployedJob, url: str) -> DeploymentView:
    entry, task = deployment.entry, deployment.id
    (ref, commit), jobs = _describe_source(sources, entry), sources.rows.build_view(entry.run).jobs
    return DeploymentView(
        run=entry.run.id,
        job=deployment.job,
        status=deployment.status,
        ended_at=format_rfc3339(deployment.ended_ms),
        ref=ref,
        commit=commit,
        url=url,
        requested_by=sources.rows.name_requester(entry),
        approval=next((job.approval for job in jobs if job.id == task), ""),
        is_trial=entry.origin.is_trial,
        is_interrupted=deployment.is_interrupted,
        machine=_name_machine(sources, deployment),
        job_name=next((job.name for job in jobs if job.id == deployment.job), ""),
    )
