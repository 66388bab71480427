"""Plans workflows for their executions, and keeps the plans that were used last."""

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
from coterie.engine.template_checks import may_name_steps, reference_problems
from coterie_protocols.bounded_cache import BoundedCache

PLANS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class Planned:
    """A workflow that was found good, with what each of its executions needs again."""

    spec: WorkflowSpec
    document: bytes
    hash: str
    graph: StepGraph


class Plans:
    """The plans of one engine."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._plans = BoundedCache[str, Planned](PLANS_MAX, lru=False)
        self._names = BoundedCache[bytes, str](PLANS_MAX, lru=False)  # of their plans, by the digests of documents

    def of_document(self, document: Json) -> Planned:
        """The checked plan of a document; the same one again is only looked up. Raises InvalidWorkflow."""
        digest = sha256(to_json(document, inf_nan_mode="constants")).digest()
        known = self._plans.get(self._names.get(digest, ""))
        if known is None:
            known = self.make(spec_from_json(document))
            self._names.put(digest, known.hash)
        return known

    def make(self, spec: WorkflowSpec) -> Planned:
        """The checked plan of a workflow. Raises InvalidWorkflow with all problems."""
        document = spec_to_bytes(spec)
        name = sha256(document).hexdigest()
        known = self._plans.get(name)
        if known is not None:
            return known
        checked_plan(spec, document)
        return self._keep(Planned(spec, document, name, StepGraph.of_spec(spec)))

    def of(self, record: ExecutionRecord) -> Planned:
        """The plan that an execution began with, whatever has become of its workflow since."""
        known = self._plans.get(record.plan_hash)
        if known is not None:
            return known
        document = record.document or self._journal.execution(record.id).document
        spec = spec_from_json(json.loads(document))
        return self._keep(Planned(spec, document, record.plan_hash, StepGraph.of_spec(spec)))

    def _keep(self, planned: Planned) -> Planned:
        return self._plans.put(planned.hash, planned)


def checked_plan(spec: WorkflowSpec, document: bytes | None = None) -> ExecutionPlan:
    """The plan of a workflow whose every step could be carried out; `document` is its own, if it is at hand.

    Raises InvalidWorkflow with all problems.
    """
    problems = reference_problems(spec) if may_name_steps(document or spec_to_bytes(spec)) else []
    try:
        plan = make_plan(spec, check_step=StepExecutorFactory.check_step)
    except InvalidSpec as error:
        raise InvalidSpec([*error.problems, *problems]) from None
    if problems:
        raise InvalidSpec(problems)
    return plan
