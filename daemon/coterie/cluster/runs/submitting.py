"""Turns a submission request into a `Submit` op: plans the workflow and stores the plan."""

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
    QUEUED: "wait for some runs to finish, or cancel some: coterie workflow cancel RUN",
    DISK: "ask a machine's owner to raise `limits` in its `policy` setting, or run jobs on your own machine",
}

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SentValues:
    """The variables (by environment) and the sealed secrets that are sent with a run.

    `rules` are the protection rules of the environments that the workflow references.
    """

    variables: Scoped = field(default_factory=dict[str, Mapping[str, str]])
    secrets: str = field(default="", repr=False)
    rules: Rules = field(default_factory=dict[str, EnvironmentRules])


class Submitter:
    """Assembles the workflow files, secrets and variables of the runs that are submitted on this machine."""

    def __init__(
        self, replica: Replica, blobs: Blobs, values: KeptValues, sources: ActionSources, work_dir: Path
    ) -> None:
        """`sources` provides reusable workflows from other repositories, which are extracted under `work_dir`."""
        self._replica = replica
        self._blobs = blobs
        self._values = values
        self._sources = sources
        self._folder = work_dir

    async def submission(
        self, request: SubmitRequest, source: Cid | None, trigger_key: Occasion | None = None
    ) -> Submit:
        """Build the op that submits a run. May raise InvalidWorkflow or UserError."""
        request = await self.complete(with_event_facts(request))
        return planned(request, source, self._blobs, self.carried(request), self._replica.runs, trigger_key)

    async def complete(self, request: SubmitRequest) -> SubmitRequest:
        """Add all called reusable workflows to the request, including remote ones. May raise UserError."""
        if WORKFLOWS not in request.text and not request.files:
            return replace(request, files={})
        self._folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self._folder) as staging_dir:
            files = await called_files(request.text, request.files.get, self._sources, Path(staging_dir), log.info)
        return replace(request, files=files)

    def carried(self, request: SubmitRequest, *, by_others: bool = False) -> SentValues:
        """Return only the variables and secrets that the run can read, excluding those of other repositories.

        Secrets are sealed for the members with the `work` role. With `for_registration`, they are also sealed for the
        members with the `submit` role, which may start the workflow later.
        """
        used = values_used((request.text, *request.files.values()))
        members = self._replica.members
        readers = members.with_role("work", "submit") if by_others else members.with_role("work")
        stores, names = self._values, used.environments
        all_rules = stores.environments.applying(request.repositories)
        rules = {name: all_rules[name] for name in all_rules if name in names or ALL in names}
        # For a registered workflow, the ref and the event are not known until a run starts.
        access = Access() if by_others else access_of(rules, request.event, request.payload, request.git)
        variables = access.variables(stores.all_variables(request.variables, request.repositories))
        secrets = access.secrets(stores.secrets.scoped(request.repositories))
        return SentValues(
            used.needed_variables(variables),
            stores.sealed_secrets(used, request.secrets, self._replica.me, readers, secrets),
            rules,
        )


def with_event_facts(request: SubmitRequest) -> SubmitRequest:
    """Complete the request's pull request payload, and derive its git ref from the event and the payload."""
    payload = pull_request_payload(request.event, request.payload, request.git)
    return replace(request, payload=payload, git=git_of(request.event, payload, request.git))


def planned(
    request: SubmitRequest,
    source: Cid | None,
    blobs: Blobs,
    run_values: SentValues,
    runs: RunQueries,
    trigger_key: Occasion | None = None,
) -> Submit:
    """Plan a run whose source tree is the blob `source`, and return its op. May raise InvalidWorkflow or UserError.

    Inputs normally require `workflow_dispatch`, but a registered workflow gets its registered inputs on every event.
    """
    access = access_of(run_values.rules, request.event, request.payload, request.git)
    file = repository_told(request.git), request.file
    number = runs.next_number(*file)
    request = replace(request, git={"run_number": str(number), **request.git})
    with collection_paused():
        submission = access.told_to(_submission(request, run_values, always=trigger_key is not None))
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
        occasion=trigger_key,
    )
    return with_facts(op, submission)


def with_facts(op: Submit, submission: Submission) -> Submit:
    """Attach the facts that policies evaluate, dropping actions and then tags if the op would exceed its limits."""
    facts = tellable(run_facts(submission, op.placement))
    without_actions = replace(facts, actions=None)
    candidates = (
        replace(op, facts=candidate) for candidate in (facts, without_actions, replace(without_actions, tags={}))
    )
    return next((candidate for candidate in candidates if not objection(candidate)), op)


def _submission(request: SubmitRequest, run_values: SentValues, *, always: bool) -> Submission:
    """Build the plan and its context. With `allow_inputs`, inputs are accepted for any event."""
    workflow, reading, needs = read_workflow(request.file, request.text, request.files)
    event = event_of(request.file, workflow, request.event)
    if request.inputs and event != DISPATCH and not always:
        raise UserError(f"the event {event} does not accept inputs", f"inputs require the {DISPATCH} event")
    inputs = typed_inputs(workflow.inputs, request.inputs) if event == DISPATCH or request.inputs else {}
    git = {"run_id": _run_id(), **request.git}
    payload = complete_payload(event, request.payload, git, request.file, inputs)
    contexts: dict[str, Json] = {
        "github": {"workflow": workflow.name or request.file, **known_github(event, payload, git)},
        "inputs": inputs,
        "vars": dict(values_for(run_values.variables, "")),
    }
    plan = plan_jobs(request.file, workflow, reading, needs, contexts)
    submission = Submission(
        plan=plan,
        event=event,
        payload=payload,
        inputs=inputs,
        git=git,
        files={**request.files, plan.file: request.text},
        variables=run_values.variables,
        secrets=run_values.secrets,
    )
    jobs = tuple(with_called_labels(submission, job) for job in plan.jobs)
    return replace(submission, plan=replace(plan, jobs=jobs))


def _run_id() -> str:
    """Return a stand-in for the run ID, which is not assigned yet. Concurrency groups often use it for uniqueness."""
    return str(secrets.randbits(48))


class LimitReached(TryLater):
    """No machine accepts a run, because its submitter has reached a per-member limit on each of them."""

    code = "limit-reached"


def require_takers(op: Submit, replica: Replica) -> None:
    """Raise LimitReached if this peer has reached a limit on every machine that could run one of the op's tasks."""
    reached = {peer: replica.capacity.limits_at(peer, replica.me, DISK, QUEUED) for peer in replica.members}
    limits = {peer: usage for peer, usage in reached.items() if usage}
    for spec in op.tasks if limits else ():
        eligible = [peer for peer in replica.members if _fits(peer, op, spec, replica)]
        if eligible and limits.keys() >= set(eligible):
            details = "; ".join(
                sorted(f"{replica.members.name_of(peer)}: {limits_in_words(limits[peer])}" for peer in eligible)
            )
            kinds = {usage.limit for peer in eligible for usage in limits[peer]}
            hint = "; or ".join(hint for limit, hint in LIMIT_HINTS.items() if limit in kinds)
            raise LimitReached(f"no machine can accept {spec.id} now: you have reached your limits ({details})", hint)


def _fits(peer: PeerId, op: Submit, spec: TaskSpec, replica: Replica) -> bool:
    """Return whether the machine would accept the task, ignoring per-member limits."""
    capacity = replica.capacity
    works = replica.members.may(peer, "work") and capacity.slots_of(peer) > 0
    return (
        works
        and capacity.offers(peer, spec.labels)
        and not capacity.policy_rejection(peer, task_facts(op, (replica.me,), spec))
    )
