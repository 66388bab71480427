"""Plans workflows for execution and caches the most recent plans."""

import json
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from pydantic_core import to_json

from coterie.engine.journal.port import ExecutionRecord, Journal
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import Json, WorkflowSpec
from coterie.engine.planning.plan import ExecutionPlan, make_plan
from coterie.engine.planning.spec_document import spec_from_json, spec_to_bytes
from coterie.engine.planning.spec_values import InvalidSpec
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.template_checks import find_reference_problems, may_contain_references
from coterie_protocols.bounded_cache import BoundedCache

PLANS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class PlannedWorkflow:
    """A validated workflow, with the derived data that each of its executions needs."""

    spec: WorkflowSpec
    document: bytes
    hash: str
    graph: StepGraph


class PlanCache:
    """The cached plans of one engine."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._plans = BoundedCache[str, PlannedWorkflow](PLANS_MAX, lru=False)
        self._plan_hashes = BoundedCache[bytes, str](PLANS_MAX, lru=False)  # by document digest

    def plan_document(self, document: Json) -> PlannedWorkflow:
        """Validate and plan a document, or return its cached plan. Raise InvalidWorkflow if it is invalid."""
        digest = sha256(to_json(document, inf_nan_mode="constants")).digest()
        cached = self._plans.get(self._plan_hashes.get(digest, ""))
        if cached is None:
            cached = self.plan_spec(spec_from_json(document))
            self._plan_hashes.put(digest, cached.hash)
        return cached

    def plan_spec(self, spec: WorkflowSpec) -> PlannedWorkflow:
        """Validate and plan a workflow. Raise InvalidWorkflow, listing all problems, if it is invalid."""
        document = spec_to_bytes(spec)
        plan_hash = sha256(document).hexdigest()
        cached = self._plans.get(plan_hash)
        if cached is not None:
            return cached
        build_validated_plan(spec, document)
        return self._store(PlannedWorkflow(spec, document, plan_hash, StepGraph.from_spec(spec)))

    def get_for_execution(self, record: ExecutionRecord) -> PlannedWorkflow:
        """Return the plan that an execution started with, even if its workflow has changed since."""
        cached = self._plans.get(record.plan_hash)
        if cached is not None:
            return cached
        document = record.document or self._journal.execution(record.id).document
        spec = spec_from_json(json.loads(document))
        return self._store(PlannedWorkflow(spec, document, record.plan_hash, StepGraph.from_spec(spec)))

    def _store(self, planned: PlannedWorkflow) -> PlannedWorkflow:
        return self._plans.put(planned.hash, planned)


def build_validated_plan(spec: WorkflowSpec, document: bytes | None = None) -> ExecutionPlan:
    """Plan a workflow and validate all of its steps. `document` is the serialized `spec`, if already available.

    Raise InvalidWorkflow, listing all problems, if the workflow is invalid.
    """
    problems = find_reference_problems(spec) if may_contain_references(document or spec_to_bytes(spec)) else []
    try:
        plan = make_plan(spec, check_step=StepExecutorFactory.check_step)
    except InvalidSpec as error:
        raise InvalidSpec([*error.problems, *problems]) from None
    if problems:
        raise InvalidSpec(problems)
    return plan
