"""Finds the earlier results that a task could reuse, and describes the decisions that members have recorded."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import trio

from coterie.node.ports.reuse import Probe
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import Done, Submit
from coterie_protocols.clock.placement import PREFERRED_MAX
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.names import RUN_CHARS_SHOWN
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.results import expand_with_dependents, is_failed_job
from coterie_protocols.scheduling.runs import reuse
from coterie_protocols.scheduling.runs.reuse import Candidate, Demand, Verdict
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.workflow_starter import CHAIN_MAX, parse_activity_key

RUNS_COMPARED_MAX: Final = 16
"""The number of the newest runs of a workflow and tree whose results are considered."""
PROBE_S_MAX: Final = 30.0
_OLDER_RULES: Final = "its run follows the rules of an older release"
_OLDER_POLLER: Final = "a member with an older release started its run"
"""A 0.4.0 worker's note for a run without a tree."""


class _Result(NamedTuple):
    run: Run
    provenance: Provenance
    done: Done
    author: PeerId


@dataclass(frozen=True, slots=True)
class ResultFinder:
    """Looks up earlier results for the tasks that this machine has claimed."""

    replica: ReplicaQueries
    fetcher: BlobFetcher
    wall_ms: Callable[[], int]
    find_follower: Callable[[Run, str], Awaitable[str]]
    """See `triggers.followers.find_privileged_follower`."""

    def open(self, task: StartTask) -> "TaskLookup | None":
        """Return the earlier results of a task, or None unless it belongs to an added repository."""
        run, repositories = self.replica.runs.get(task.run), self.replica.coterie.repositories
        provenance = run and repositories.get_provenance(run)
        repository = repositories.get(provenance.repository_id) if provenance else None
        if not (run and run.submission and provenance and repository) or repository.mode != "added":
            return None
        obstacle = _OLDER_RULES if run.sequence is None else self._find_run_obstacle(run, provenance)
        refusal = obstacle or reuse.find_trigger_obstacle(run.submission.op)
        earlier = [] if refusal else list(self._iter_results(run, task.task, provenance, provenance.tree))
        if candidates := tuple(self._iter_candidates(run, provenance, earlier)):
            earlier += self._iter_results(run, task.task, provenance, "")  # a scheduled run does not record its tree
            candidates += tuple(_iter_untraced_failures(earlier))
        is_enabled = bool(repository.reuse_results)
        permissions = repository.default_permissions
        is_tainted = partial(self.replica.runs.is_tainted, run)
        gates = self.find_reused_gate(run, task.task), partial(self.find_follower, run, permissions)
        return TaskLookup(
            is_enabled, obstacle, provenance.tree, permissions, is_tainted, self, task, refusal, candidates, *gates
        )

    def find_reused_gate(self, run: Run, task: str) -> str:
        """Name a reused job that a task needs, or one in the runs that led to its run through `workflow_run`.

        A job can have become a gate since it was reused, and a rerun can keep a result that an older release reused.
        """
        runs = self.replica.runs
        for depth in range(CHAIN_MAX + 1):
            for other in run.specs if depth else sorted(expand_with_dependents(run.get_needs(task), run.get_needs)):
                if (record := runs.find_reuse_record(run, other)) and record.state == "reused":
                    return f"the job {other} of run {run.id[:RUN_CHARS_SHOWN]}"
            origin = runs.get_original(run).origin
            followed = parse_activity_key(origin.trigger_key) if origin and origin.trigger_key else None
            if followed is None or (upstream := runs.get(followed.run)) is None:
                break
            run = upstream
        return ""

    def _find_run_obstacle(self, run: Run, provenance: Provenance) -> str:
        own, original = run.submission, self.replica.runs.get_original(run).submission
        if own is None or original is None or own.op.source != original.op.source:
            return "it is part of a rerun with other files"
        return reuse.find_run_obstacle(own.op, provenance)

    def _iter_results(self, run: Run, task: str, own: Provenance, tree: str) -> Iterator[_Result]:
        """Yield the task's results in the other runs of its repository and workflow for a tree."""
        runs = self.replica.runs
        assert run.origin is not None, "only submitted runs have tasks"
        for other in _iter_runs_of_tree(runs, tree, run.origin.file, run):
            provenance = self.replica.coterie.repositories.get_provenance(other)
            done = runs.get_task(other, task).done if task in other.specs else None
            if provenance and done and provenance.repository_id == own.repository_id:
                yield _Result(other, provenance, done.op, done.header.author)

    def _iter_candidates(self, run: Run, own: Provenance, earlier: Iterable[_Result]) -> Iterator[Candidate]:
        runs, origin = self.replica.runs, run.origin
        assert origin is not None, "only submitted runs have tasks"
        for other, provenance, done, author in earlier:
            if other.origin and done.reuse and done.reuse.inputs and not self._find_run_obstacle(other, provenance):
                is_same_ref = (other.origin.ref, provenance.pull_request) == (origin.ref, own.pull_request)
                obstacle = self.find_finality_obstacle(other) or self.find_machine_obstacle(author, run, done.task)
                results = runs.get_results(other) if not is_same_ref and (done.outputs or done.artifacts) else ()
                receivers = tuple(result.op for result in results if other.specs[result.op.task].needs)
                yield Candidate(other.id, done, done.reuse, is_same_ref, obstacle, receivers)

    def find_finality_obstacle(self, run: Run) -> str:
        return "" if self.replica.finality.get_state(run) == "final" else "its result is not final"

    def find_machine_obstacle(self, peer: PeerId, run: Run, task: str) -> str:
        """Return why a member's results do not count for a task: it would not be given that task now."""
        capacity, spec = self.replica.capacity, run.specs[task]
        if (
            self.replica.members.may(peer, "work")
            and capacity.offers(peer, spec.requested_labels)
            and not capacity.get_policy_rejection(peer, capacity.get_task_facts(run, spec))
        ):
            return ""
        return f"it ran on {self.replica.members.get_name(peer)}, which may not run this job"


@dataclass(slots=True)
class TaskLookup:
    """Implements `ports.reuse.EarlierResults`. `refusal` says why the task takes no result."""

    is_enabled: bool
    obstacle: str
    tree: str
    default_permissions: str
    check_taint: Callable[[], bool]
    finder: ResultFinder
    task: StartTask
    refusal: str
    candidates: tuple[Candidate, ...]
    reused_gate: str
    find_follower: Callable[[], Awaitable[str]]

    def is_tainted(self) -> bool:
        return self.check_taint()

    async def find(self, demand: Demand, probe: Probe) -> Verdict:
        if self.refusal:
            return Verdict(note=self.refusal)
        if self.candidates and not demand.gated:
            try:
                with trio.fail_after(PROBE_S_MAX):
                    demand = replace(demand, gated=await self.find_follower())
            except (UserError, BadMessage, trio.TooSlowError) as error:
                return Verdict(note=f"the workflows that may follow its run are unreadable: {str(error) or 'timeout'}")
        known: dict[str, str] = {}

        async def learn(name: str) -> None:
            known[name] = await probe(name)

        deadline = trio.current_time() + PROBE_S_MAX
        while (verdict := reuse.decide(demand, self.candidates, known, self.finder.wall_ms())).unknown:
            known |= dict.fromkeys(verdict.unknown, "")  # an input that takes too long stays unknown
            with trio.move_on_at(deadline):
                async with trio.open_nursery() as nursery:
                    for name in verdict.unknown:
                        nursery.start_soon(learn, name)
        if verdict.match is None or not self.is_enabled:
            return verdict
        done = verdict.match.done
        blobs = [blob for blob in (done.steps, *(item.blob for item in done.artifacts if item.size_bytes)) if blob]
        try:
            await self.finder.fetcher.require(blobs, (), member=self.task.account)
        except UserError as error:
            return Verdict(note=f"the files of run {done.run[:RUN_CHARS_SHOWN]} are gone: {error.message}")
        return verdict


def _iter_untraced_failures(earlier: Iterable[_Result]) -> Iterator[Candidate]:
    """Yield the failures that recorded no inputs, and so may have had the same ones."""
    for run, provenance, done, _ in earlier:
        is_own_code = provenance.is_fetched and not provenance.is_fork
        if is_own_code and is_failed_job(done.status, done.reason) and not (done.reuse and done.reuse.inputs):
            yield Candidate(run.id, done, ReuseRecord("ran", obstacle=reuse.FAILED), is_same_ref=False)


def _iter_runs_of_tree(runs: RunQueries, tree: str, file: tuple[str, str], own: Run | None = None) -> Iterator[Run]:
    """Yield the newest runs of a workflow for a tree, other than `own`."""
    others = (run for run in reversed(runs.all) if run.origin and run.origin.tree == tree and run is not own)
    fetched = (run for run in others if run.origin and run.origin.file == file and (tree or run.origin.claims_fetched))
    return islice(fetched, RUNS_COMPARED_MAX)


def prefer_providers(op: Submit, replica: ReplicaQueries) -> Submit:
    """Offer each task first to the member that has a result for its tree. Others may have another platform or tools."""
    facts, providers = op.facts, dict[str, PeerId]()
    if (
        not (facts and facts.provenance)
        or reuse.find_run_obstacle(op, facts.provenance)
        or reuse.find_trigger_obstacle(op)
    ):
        return op
    for run in _iter_runs_of_tree(replica.runs, facts.provenance.tree, (facts.repository, facts.workflow)):
        for done in replica.runs.get_results(run):
            if done.op.reuse and done.op.reuse.inputs and not done.op.reuse.obstacle:
                providers.setdefault(done.op.task, done.header.author)
    hinted = replace(op, preferred=tuple(sorted(providers.items())[:PREFERRED_MAX]))
    return op if not providers or find_op_error(hinted) else hinted


def describe_reuse(record: ReuseRecord | None) -> str:
    """Return why a job was or was not reused."""
    if record is None:
        return ""
    source = (record.source or "")[:RUN_CHARS_SHOWN]
    if record.state == "reused":
        return f"not run, because the job had the same tree and the same inputs in run {source}"
    note = f"with `coterie repository add --reuse-results`, it would have used run {source}" if source else record.note
    is_worth_saying = record.obstacle not in ("", reuse.FAILED) and not note.endswith(record.obstacle)
    text = f"not reused: {note}" + (f"\nlater jobs cannot reuse it: {record.obstacle}" if is_worth_saying else "")
    return text.replace(_OLDER_POLLER, reuse.OLDER_MEMBER)


def measure_savings(run: Run, runs: RunQueries) -> tuple[float, float]:
    """Return the seconds of job time that reuse saved in a run, and those that it would have saved if it were on."""
    totals = {"reused": 0.0, "off": 0.0, "ran": 0.0}
    for op in (done.op for done in runs.get_results(run)):
        if op.reuse is not None and op.reuse.source and not (run.origin and run.origin.rerun):
            totals[op.reuse.state] += max(0, op.ended_ms - op.started_ms) / 1000
    return totals["reused"], totals["off"]
