"""Takes the result of an identical job instead of running one, or else runs the job and records its inputs."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from coterie.actions.runner.caches import get_cache_scopes
from coterie.actions.runner.jobs.contexts import build_runner_context
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.reuse.job_inputs import (
    build_demand,
    build_external_contexts,
    describe_machine,
    describe_match,
    find_job_obstacle,
    has_dependencies,
    is_privileged,
)
from coterie.actions.runner.reuse.probes import Probes
from coterie.actions.runner.runs.workflow_instance import WorkflowInstance
from coterie.node.ports.reuse import EarlierResults
from coterie_protocols.clock.reuse import ITEMS_MAX, TEXT_CHARS_MAX, ReuseRecord, ReuseState
from coterie_protocols.identity import SigningKey
from coterie_protocols.names import RUN_CHARS_SHOWN
from coterie_protocols.results import is_failed_job
from coterie_protocols.scheduling.runs.reruns import to_task_result
from coterie_protocols.scheduling.runs.reuse import (
    CONTEXT_PREFIX,
    FAILED,
    Candidate,
    Demand,
    Verdict,
    digest_cache,
    digest_input,
    would_taint,
)
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.authority.token_permissions import get_default_permissions
from coterie_protocols.workflow.context_paths import resolve_path
from coterie_protocols.workflow.model import Json

_CANCELLED: Final = Verdict(note="it was cancelled")
_NEWLY_PRIVILEGED: Final = (
    "the job has gained a secret or a write permission since its run reused data of another ref; rerun all jobs"
)


@dataclass(slots=True)
class JobReuse:
    """The reuse of one task's result. Call `complete` after `run`."""

    earlier: EarlierResults
    jobs: JobRunner
    key: SigningKey
    _record: ReuseRecord | None = None
    _match: Candidate | None = None
    _trace: JobTrace = field(default_factory=JobTrace)

    async def run(self, request: JobRequest, workflow: WorkflowInstance) -> JobOutcome:
        """Like `JobRunner.run`, but start nothing if an earlier result can take the job's place."""
        earlier, default = self.earlier, get_default_permissions(self.earlier.default_permissions)
        state: ReuseState = "ran" if earlier.is_enabled else "off"
        refusal = _NEWLY_PRIVILEGED if earlier.is_tainted() else ""
        if earlier.reused_gate:
            refusal = f"the job is privileged, but {earlier.reused_gate} was reused; rerun all jobs of that run"
        if refusal and is_privileged(workflow, request.job, default):
            request.log.handle_line(f"##[error]{refusal}")
            return JobOutcome("failure", refusal)
        trace = self._trace = JobTrace(is_run_tainted=earlier.is_tainted)
        if has_dependencies(workflow, request.job):
            trace.inherit_taint()
        request = replace(request, config=replace(request.config, trace=trace))
        obstacle = earlier.obstacle or find_job_obstacle(request, workflow, default)
        if obstacle := obstacle or ("debug logging is on" if "debug" in build_runner_context(request.config) else ""):
            self._record = ReuseRecord(state, note=obstacle)
            return await self.jobs.run(request)
        isolation = await self.jobs.find_isolation()
        with self.jobs.use_image(request, isolation) as image:
            machine = describe_machine(self.jobs.settings, isolation.level, self.key, image.digest if image else "")
        demand = build_demand(request, workflow, default, machine, earlier.tree)
        contexts, verdict = build_external_contexts(request.config, request.job), _CANCELLED
        if earlier.is_enabled:
            with request.cancellation.interruptible():
                verdict = await earlier.find(demand, Probes(self.jobs, request, demand, contexts).find_digest)
        if verdict.match is not None:
            return self._take(verdict.match, would_taint(demand, verdict.match), request)
        trace.is_enabled = True
        outcome = await self.jobs.run(request)
        record = _build_record(state, trace, outcome, demand, contexts, request)

        async def find_own_digest(name: str) -> str:
            return record.inputs.get(name, "")

        if not earlier.is_enabled:  # comparing afterward needs no probes, and so does not delay the job
            verdict = await earlier.find(demand, find_own_digest)
        source = verdict.match.run if verdict.match and not record.obstacle else None
        self._record = replace(record, source=source, note=verdict.note or ("" if source else record.obstacle))
        return outcome

    def _take(self, match: Candidate, is_tainted: bool, request: JobRequest) -> JobOutcome:
        self._match, self._record = match, ReuseRecord("reused", match.run, is_tainted=is_tainted)
        for artifact in match.done.artifacts:
            request.store.add_artifact(artifact)
        request.log.handle_line(f"The job did not run. Its result is that of run {match.run}.")
        return JobOutcome("success")

    def complete(self, result: TaskResult) -> TaskResult:
        """Return the result to record. A reused one keeps its original outputs, log, steps and times."""
        if (match := self._match) is not None:
            result = replace(to_task_result(match.done), reason=f"reused from {match.run[:RUN_CHARS_SHOWN]}")
        self._trace.inherit_taint()  # a rerun can keep this result, but replace the one that tainted the run
        if self._record is not None and self._trace.is_tainted:
            return replace(result, reuse=replace(self._record, is_tainted=True))
        return replace(result, reuse=self._record)


def _build_record(
    state: ReuseState,
    trace: JobTrace,
    outcome: JobOutcome,
    demand: Demand,
    contexts: Mapping[str, Json],
    request: JobRequest,
) -> ReuseRecord:
    # A later job must have each cache that this one saved, so those lookups need no input.
    saved = {(cache.key, cache.version) for cache in trace.saved}
    for lookup in trace.lookups:
        if (lookup.keys[0], lookup.version) not in saved:
            trace.record_input(lookup.input_name, describe_match(lookup.found))
    paths = (path for path in sorted(trace.paths) if path.partition(".")[0] in contexts)
    values = {CONTEXT_PREFIX + path: resolve_path(contexts, path) for path in paths} | trace.inputs
    inputs = {name: digest_input(value) for name, value in values.items()} | dict(demand.inputs)
    scopes, masker = get_cache_scopes(request.config.submission), request.config.masker
    restored = tuple(sorted({digest_cache(cache) for cache in trace.restored if cache.scope in scopes}))
    if trace.unfinished_saves and "save" in request.cache_access:
        trace.block("it failed to save a cache")
    if max(len(inputs), len(restored)) > ITEMS_MAX or max(map(len, inputs)) > TEXT_CHARS_MAX:
        trace.block("it has too many inputs")
    if any(map(masker.reveals_secret, inputs)):
        trace.block("the name of an input contains a masked value")
    obstacle = FAILED if is_failed_job(outcome.status, outcome.reason) else masker.mask(trace.obstacle)
    return ReuseRecord(
        state, inputs=demand.inputs if obstacle else inputs, restored=restored[:ITEMS_MAX], obstacle=obstacle
    )
