"""Finds the jobs of a run that have changed an environment, or may have."""

from collections import defaultdict
from collections.abc import Container, Iterator
from typing import Final, NamedTuple

from coterie.cluster.overview.run_index import IndexEntry
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.names import Status
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.scheduling.finality.run_decisions import NOT_RETRIED
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import DoneRecord

_SEVERITIES: Final[tuple[Status, ...]] = ("skipped", "success", "cancelled", "failure")


class DeployedJob(NamedTuple):
    """The combinations of one job that ran in one environment. `id` is that of the first, and `done` has its steps.

    `job` is what a rerun must name to repeat them, and is empty if only the whole run can be repeated.
    """

    entry: IndexEntry
    environment: str
    job: str
    id: str
    status: Status
    ended_ms: int
    done: DoneRecord | None
    is_interrupted: bool = False
    lamport: int = 0
    """The Lamport time of the result, or of the claim if it was interrupted, which may be recorded much later."""
    position: int = 0
    """The position of the grant, or 0 if the job is not protected."""
    machine: PeerId | None = None
    """The machine that ran it or, if it was interrupted, that was lost."""


def is_trusted(run: Run) -> bool:
    """Untrusted code gets no environment's secrets, but chooses its name and URL, and so could fake a deployment."""
    return run.submission is not None and not get_declared_origin(run.submission.op.facts)


def may_have_deployments(run: Run, runs: RunQueries) -> bool:
    if not is_trusted(run):
        return False
    reports = (report for done in runs.get_results(run) for report in done.op.jobs)
    return any(spec.environment for spec in run.specs.values()) or any(report.environment for report in reports)


def list_deployed_jobs(entry: IndexEntry, runs: RunQueries, stopping: Container[TaskKey]) -> list[DeployedJob]:
    """Return the deployments that a run has made itself, and not kept from an earlier one."""
    by_job = defaultdict[tuple[str, str], list[DeployedJob]](list)
    for spec in entry.run.specs.values():
        if spec.deferred or (entry.run.id, spec.id) in stopping:
            continue
        for item in _iter_task_deployments(entry, spec, runs):
            record = item.done or runs.get_task_state(entry.run, spec.id).claim
            assert record is not None, "an interrupted task has a claim"
            position = runs.get_grant_position(entry.run, spec.id) or 0
            machine = _find_lost_machine(entry.run, spec, runs) if item.is_interrupted else None
            located = item._replace(
                lamport=record.header.lamport, position=position, machine=machine or record.header.author
            )
            by_job[item.environment, spec.job].append(located)
    return [
        items[0]._replace(
            job=job if items[0].job and len(items) > 1 else items[0].job,
            status=max((item.status for item in items), key=_SEVERITIES.index),
            ended_ms=max(item.ended_ms for item in items),
            lamport=max(item.lamport for item in items),
            position=max(item.position for item in items),
            is_interrupted=any(item.is_interrupted for item in items),
            machine=max(items, key=lambda item: item.is_interrupted).machine,
        )
        for (_, job), items in by_job.items()
    ]


def _find_lost_machine(run: Run, spec: TaskSpec, runs: RunQueries) -> PeerId | None:
    """The failure of an unprotected task is recorded by the next claimant, which has not run it."""
    state = runs.get_task_state(run, spec.id)
    if spec.protected or state.done is None or state.claim is None:
        return None
    return next((claim.author for claim in run.get_claims(spec.id) if claim.cid == state.claim.op.supersedes), None)


def _iter_task_deployments(entry: IndexEntry, spec: TaskSpec, runs: RunQueries) -> Iterator[DeployedJob]:
    """A job that was skipped, rejected or denied its environment has no step records."""
    run, done = entry.run, runs.get_result(entry.run, spec.id)
    if done is None or done.op.steps is None:
        if spec.environment and (found := _find_interruption(entry, spec, runs)):
            yield DeployedJob(entry, spec.environment, spec.id, spec.id, *found, None, is_interrupted=True)
        return
    reports = [report for report in done.op.jobs if report.environment]
    if not (spec.environment or reports) or runs.find_result_source(run, spec.id):
        return
    if spec.environment:
        yield DeployedJob(entry, spec.environment, spec.id, spec.id, done.op.status, done.op.ended_ms, done)
    job = "" if run.submission and run.submission.op.placement == "run" else spec.id
    for report in reports:
        yield DeployedJob(entry, report.environment, job, report.id, report.status, report.ended_ms, done)


def _find_interruption(entry: IndexEntry, spec: TaskSpec, runs: RunQueries) -> tuple[Status, int] | None:
    """Return the status and the last known time of a task that may have started, but ended without step records."""
    run, rerun = entry.run, entry.origin.rerun
    view = runs.get_task(run, spec.id)
    state, claim = view.state, view.state.claim
    if claim is None or view.status not in ("failure", "cancelled"):
        return None
    previous = rerun and runs.get(rerun.run)
    if rerun and previous and spec.id in previous.specs.keys() - runs.select_tasks_to_rerun(previous, rerun):
        return None
    if state.done is not None:
        has_lost_attempt = state.attempt - state.failures > 1 and not spec.protected
        is_abandoned = has_lost_attempt or NOT_RETRIED in state.done.op.reason
        return (view.status, state.done.header.time_ms) if is_abandoned else None
    release = runs.get_claim_outcome(run, claim)[1]
    has_started = not (release and release[1].unstarted) and (not spec.protected or runs.is_granted(run, claim))
    return (view.status, claim.header.time_ms) if has_started else None
