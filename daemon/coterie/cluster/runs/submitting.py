"""Makes the op that the clock keeps of what the user asks for: plans a workflow and stores its plan."""

import secrets
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import structlog

from coterie.cluster.diagnosis.scheduling import limits_in_words
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.secrets.value_store import KeptValues
from coterie.ports.blobs import Blobs
from coterie.runner.actions.action_finder import called_files
from coterie.runner.actions.action_sources import ActionSources
from coterie_protocols.clock.op_limits import objection
from coterie_protocols.clock.ops import Occasion, Submit, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.task_facts import task_facts
from coterie_protocols.sync.messages import DISK, QUEUED
from coterie_protocols.workflow.calls import WORKFLOWS
from coterie_protocols.workflow.deferred_jobs import with_called_labels
from coterie_protocols.workflow.document import submission_to_bytes
from coterie_protocols.workflow.environments import Access, EnvironmentRules, Rules, access_of, gates_of
from coterie_protocols.workflow.garbage_collection import collection_paused
from coterie_protocols.workflow.inputs import DISPATCH, typed_inputs
from coterie_protocols.workflow.known_contexts import complete_payload, git_of, known_github
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.plan import event_of, plan_jobs, read_workflow
from coterie_protocols.workflow.pull_requests import pull_request_payload
from coterie_protocols.workflow.task_specs import group_of, repository_told, run_facts, task_specs, tellable
from coterie_protocols.workflow.values_used import ALL, Scoped, values_for, values_used

TITLE_CHARS_MAX: Final = 256
LIMIT_HINTS: Final = {
    QUEUED: "wait until some have ended, or cancel some: coterie workflow cancel RUN",
    DISK: "ask the owner of a machine for more (`limits` in its setting `policy`), or let your own machine work",
}

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SentValues:
    """The values that are sent along with a run: variables by environment, and secrets that its submitter sealed.

    `rules` are those of the environments that its workflow names.
    """

    variables: Scoped = field(default_factory=dict[str, Mapping[str, str]])
    secrets: str = field(default="", repr=False)
    rules: Rules = field(default_factory=dict[str, EnvironmentRules])


class Submitter:
    """Puts together what goes along with a run of this machine's user."""

    def __init__(
        self, replica: Replica, blobs: Blobs, values: KeptValues, sources: ActionSources, folder: Path
    ) -> None:
        """`sources` have the reusable workflows of other repositories, which are laid out below `folder`."""
        self._replica = replica
        self._blobs = blobs
        self._values = values
        self._sources = sources
        self._folder = folder

    async def submission(self, request: SubmitRequest, source: Cid | None, occasion: Occasion | None = None) -> Submit:
        """The op that asks for a run. Raises InvalidWorkflow, UserError."""
        request = await self.complete(with_event_facts(request))
        return planned(request, source, self._blobs, self.carried(request), self._replica.runs, occasion)

    async def complete(self, request: SubmitRequest) -> SubmitRequest:
        """The request with all reusable workflows that it calls, also those of other repositories. Raises UserError."""
        if WORKFLOWS not in request.text and not request.files:
            return replace(request, files={})
        self._folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self._folder) as aside:
            files = await called_files(request.text, request.files.get, self._sources, Path(aside), log.info)
        return replace(request, files=files)

    def carried(self, request: SubmitRequest, *, by_others: bool = False) -> SentValues:
        """The variables and secrets that a run can read, and no others: none of another repository.

        The secrets are sealed for the members that may work; with `by_others` also for those that may submit it.
        """
        used = values_used((request.text, *request.files.values()))
        members = self._replica.members
        readers = members.with_role("work", "submit") if by_others else members.with_role("work")
        kept, names = self._values, used.environments
        known = kept.environments.applying(request.repositories)
        rules = {name: known[name] for name in known if name in names or ALL in names}
        # Only who starts the runs of a registered workflow knows of which ref and event they are.
        access = Access() if by_others else access_of(rules, request.event, request.payload, request.git)
        variables = access.variables(kept.all_variables(request.variables, request.repositories))
        secrets = access.secrets(kept.secrets.scoped(request.repositories))
        return SentValues(
            used.needed_variables(variables),
            kept.sealed_secrets(used, request.secrets, self._replica.me, readers, secrets),
            rules,
        )


def with_event_facts(request: SubmitRequest) -> SubmitRequest:
    """The request with a payload that tells of its pull request, and with the ref that its event has by its payload."""
    payload = pull_request_payload(request.event, request.payload, request.git)
    return replace(request, payload=payload, git=git_of(request.event, payload, request.git))


def planned(
    request: SubmitRequest,
    source: Cid | None,
    blobs: Blobs,
    carried: SentValues,
    runs: RunQueries,
    occasion: Occasion | None = None,
) -> Submit:
    """The submission of a run, whose source tree is the blob `source`. Raises InvalidWorkflow, UserError.

    Inputs belong to `workflow_dispatch`; a registered workflow has those that it was registered with on every event.
    """
    access = access_of(carried.rules, request.event, request.payload, request.git)
    file = repository_told(request.git), request.file
    number = runs.next_number(*file)
    request = replace(request, git={"run_number": str(number), **request.git})
    with collection_paused():
        submission = access.told_to(_submission(request, carried, always=occasion is not None))
        gates = gates_of(submission, access.asking)
    plan = submission.plan
    op = Submit(
        workflow=(plan.run_name or plan.name)[:TITLE_CHARS_MAX],
        event=request.event,
        plan=blobs.put(submission_to_bytes(submission)),
        source=source,
        inputs=dict(request.inputs),
        priority=request.priority,
        placement=request.placement,
        care=request.care,
        retries=request.retries,
        tasks=task_specs(plan, request.placement, gates),
        group=group_of(plan.concurrency),
        occasion=occasion,
    )
    return with_facts(op, submission)


def with_facts(op: Submit, submission: Submission) -> Submit:
    """The op with what policies ask for, as far as there is room for it."""
    facts = tellable(run_facts(submission, op.placement))
    less = replace(facts, actions=None)
    told = (replace(op, facts=each) for each in (facts, less, replace(less, tags={})))
    return next((each for each in told if not objection(each)), op)


def _submission(request: SubmitRequest, carried: SentValues, *, always: bool) -> Submission:
    """The plan and all that goes along with it. `always` lets inputs go with every event."""
    workflow, reading, needs = read_workflow(request.file, request.text, request.files)
    event = event_of(request.file, workflow, request.event)
    if request.inputs and event != DISPATCH and not always:
        raise UserError(f"The event {event} takes no inputs", f"Inputs belong to {DISPATCH}")
    inputs = typed_inputs(workflow.inputs, request.inputs) if event == DISPATCH or request.inputs else {}
    git = {"run_id": _run_id(), **request.git}
    payload = complete_payload(event, request.payload, git, request.file, inputs)
    known: dict[str, Json] = {
        "github": {"workflow": workflow.name or request.file, **known_github(event, payload, git)},
        "inputs": inputs,
        "vars": dict(values_for(carried.variables, "")),
    }
    plan = plan_jobs(request.file, workflow, reading, needs, known)
    submission = Submission(
        plan=plan,
        event=event,
        payload=payload,
        inputs=inputs,
        git=git,
        files={**request.files, plan.file: request.text},
        variables=carried.variables,
        secrets=carried.secrets,
    )
    jobs = tuple(with_called_labels(submission, job) for job in plan.jobs)
    return replace(submission, plan=replace(plan, jobs=jobs))


def _run_id() -> str:
    """Stands in for the run's id until the clock gives it one: concurrency groups are often made unique by it."""
    return str(secrets.randbits(48))


class LimitReached(TryLater):
    """No machine takes a run, since its submitter has used up its share of each."""

    code = "limit-reached"


def require_takers(op: Submit, replica: Replica) -> None:
    """Raises LimitReached where some task of a run of our own finds machines, and we have reached a limit on each."""
    reached = {peer: replica.capacity.limits_at(peer, replica.me, DISK, QUEUED) for peer in replica.members}
    limits = {peer: each for peer, each in reached.items() if each}
    for spec in op.tasks if limits else ():
        fitting = [peer for peer in replica.members if _fits(peer, op, spec, replica)]
        if fitting and limits.keys() >= set(fitting):
            told = "; ".join(
                sorted(f"{replica.members.name_of(peer)}: {limits_in_words(limits[peer])}" for peer in fitting)
            )
            kinds = {each.limit for peer in fitting for each in limits[peer]}
            hint = "; or ".join(hint for limit, hint in LIMIT_HINTS.items() if limit in kinds)
            raise LimitReached(f"no machine takes {spec.id} now: you have reached your limits ({told})", hint)


def _fits(peer: PeerId, op: Submit, spec: TaskSpec, replica: Replica) -> bool:
    """Would a machine run the task, if it were not for limits?"""
    capacity = replica.capacity
    works = replica.members.may(peer, "work") and capacity.slots_of(peer) > 0
    return (
        works
        and capacity.offers(peer, spec.labels)
        and not capacity.policy_rejection(peer, task_facts(op, (replica.me,), spec))
    )
