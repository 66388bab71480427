"""Turns a submission request into a `Submit` op: plans the workflow and stores the plan."""

import secrets
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog

from coterie.actions.runner.actions.action_finder import load_called_workflows
from coterie.actions.runner.actions.action_git import LocalCommit
from coterie.actions.runner.actions.action_sources import ActionSources, RemoteFinder
from coterie.cluster.diagnosis.scheduling import format_limits
from coterie.cluster.repository_lookup import find_repository, mark_dependabot_commit
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.large_inputs import attach_large_inputs
from coterie.cluster.runs.splitter import Splitter
from coterie.cluster.secrets.given_values import has_secret_for_workers
from coterie.cluster.secrets.recipients import list_registration_readers
from coterie.cluster.secrets.run_values import OwnValues, RunValues, resolve_run_values
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_store import ValueStores, apply_overrides
from coterie.node.ports.blobs import Blobs
from coterie.sandbox.untrusted_files import create_temporary_tree
from coterie.source.extraction import is_pack_only
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import ExecutionGuarantee, Submit, TaskSpec, TriggerKey
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.environment_holds import reserve_held_tasks
from coterie_protocols.scheduling.claims.reserved_tasks import reserve_run
from coterie_protocols.scheduling.claims.task_facts import ON_BEHALF_OF_INPUT, collect_task_facts
from coterie_protocols.scheduling.images import IMAGES_TOPIC, read_image_record
from coterie_protocols.scheduling.repositories import RUN_NUMBERS, build_topic
from coterie_protocols.sync.messages import DISK, QUEUED
from coterie_protocols.workflow.authority.environment_rules import Rules
from coterie_protocols.workflow.authority.environments import (
    build_gates,
    mark_protected_tasks,
    restrict_environments,
)
from coterie_protocols.workflow.authority.job_authority import derive_authority
from coterie_protocols.workflow.authority.repository_scope import scope_group, scope_tasks
from coterie_protocols.workflow.authority.shadow_runs import skip_jobs_with_effects
from coterie_protocols.workflow.authority.withheld_jobs import reserve_withheld_tasks
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.blobs.registration import (
    BOUND_TO_PATTERN,
    BOUND_TO_REPOSITORY,
    PASSED_EXPLICITLY,
    RegisteredWorkflow,
    build_precedence_key,
)
from coterie_protocols.workflow.events.pull_requests import build_pull_request_payload
from coterie_protocols.workflow.garbage_collection import pause_gc
from coterie_protocols.workflow.model import Json, RunOptions, Submission
from coterie_protocols.workflow.planning.calls import WORKFLOWS_DIR
from coterie_protocols.workflow.planning.deferred_jobs import add_called_labels
from coterie_protocols.workflow.planning.inputs import DISPATCH, resolve_inputs
from coterie_protocols.workflow.planning.job_images import pin_images
from coterie_protocols.workflow.planning.plan import plan_jobs, read_workflow, resolve_event
from coterie_protocols.workflow.planning.run_options import check_matrix, is_other_platform, select_jobs
from coterie_protocols.workflow.planning.state_jobs import mentions_state
from coterie_protocols.workflow.planning.static_contexts import (
    build_static_github_context,
    complete_payload,
    merge_git_metadata,
)
from coterie_protocols.workflow.planning.task_specs import (
    WHOLE_RUN,
    build_group,
    build_run_facts,
    build_task_specs,
    get_repository_name,
    limit_run_facts,
)
from coterie_protocols.workflow.run_metadata import CallTarget, RunMetadata
from coterie_protocols.workflow.secrets.secret_jobs import list_secret_jobs
from coterie_protocols.workflow.secrets.secret_usage import ALL, SecretUsage, find_secret_usage, resolve_for_environment
from coterie_protocols.workflow.secrets.value_scopes import is_pattern_scope

TITLE_CHARS_MAX: Final = 256
LIMIT_HINTS: Final = {
    QUEUED: "wait for some runs to finish, or cancel some: coterie cancel RUN",
    DISK: "ask a machine's owner to raise `limits` in its `policy` setting, or run jobs on your own machine",
}

log = structlog.get_logger(__name__)


class Submitter:
    """Assembles the workflow files, secrets and variables of the runs that are submitted on this machine."""

    def __init__(
        self,
        replica: ReplicaQueries,
        blobs: Blobs,
        values: ValueStores,
        sources: ActionSources,
        work_dir: Path,
        key: SigningKey,
        skips_other_platforms: bool | None = None,
        splitter: Splitter | None = None,
    ) -> None:
        """`sources` provides reusable workflows from other repositories, which are extracted under `work_dir`.

        `key` is the local peer's signing key, which decrypts shared secrets. `skips_other_platforms` is the setting.
        """
        self.skips_other_platforms = skips_other_platforms
        self._replica = replica
        self._blobs = blobs
        self._values = values
        self._shared = SharedStore(replica, key)
        self.sources = sources
        self._work_dir = work_dir
        self._splitter = splitter

    async def build_op(
        self,
        request: SubmitRequest,
        source: Cid | None,
        trigger_key: TriggerKey | None = None,
        provenance: Provenance | None = None,
        find_shared: RemoteFinder | None = None,
    ) -> Submit:
        """Build the op that submits a run. Only a poller passes `provenance` and `find_shared`.

        May raise InvalidWorkflow or UserError.
        """
        if request.pause_s:
            require_debuggable(request.care)
        request = self.attach_provenance(request, provenance)
        request = replace(request, git=request.git.with_pause(request.pause_s))
        request = await self.resolve_called_workflows(apply_event_context(request), find_shared)
        values = self.collect_values(request)
        op = plan_submission(
            request, source, self._blobs, values, self._replica, trigger_key, self.skips_other_platforms
        )
        return await self.split_tests(self.reserve_packed_tree(op) if provenance is None else op)

    async def split_tests(self, op: Submit) -> Submit:
        return await self._splitter.split_tests(op) if self._splitter else op

    def reserve_packed_tree(self, op: Submit) -> Submit:
        """Add the labels of a run whose files are only in a Git pack (SPEC.md, section 14.1)."""
        return reserve_run(op) if self._is_pack_only(op.source) else op

    def _is_pack_only(self, source: Cid | None) -> bool:
        if source is None or not self._blobs.has(source):
            return False
        with self._blobs.open_blob(source) as file:
            return is_pack_only(file)

    def attach_provenance(self, request: SubmitRequest, provenance: Provenance | None = None) -> SubmitRequest:
        """Replace any provenance that a client supplied, by default with that of the repository that it names."""
        if provenance is None:
            repositories, me = self._replica.coterie.repositories, self._replica.me
            git = request.git.with_provenance(None)
            repository = repositories.find(request.repositories, me) or find_repository(repositories, git, me)
            provenance = repository.build_provenance() if repository else None
            git = mark_dependabot_commit(self._replica, repository, git) if repository else git
            request = replace(request, git=git.with_requester(""))
        return replace(request, git=request.git.with_provenance(provenance))

    async def resolve_called_workflows(
        self, request: SubmitRequest, find_shared: RemoteFinder | None = None
    ) -> SubmitRequest:
        """Add all called reusable workflows to the request, including remote ones. May raise UserError."""
        if WORKFLOWS_DIR not in request.text and not request.files:
            return replace(request, files={}, git=request.git.with_call_targets({}))
        self._work_dir.mkdir(parents=True, exist_ok=True)
        authority = derive_authority(request.event, request.payload, request.git)
        sources = self.sources if authority.is_trusted else self.sources.for_untrusted()
        sources = sources.with_shared(find_shared if authority.reads_shared_actions else None, request.git)
        sources = replace(sources, commits=(commits := dict[str, LocalCommit]()))
        with create_temporary_tree(self._work_dir, "called-") as staging_dir:
            files = await load_called_workflows(request.text, request.files.get, sources, staging_dir, log.info)
        targets = {version: CallTarget(commit.id, commit.ref, commit.server) for version, commit in commits.items()}
        return replace(request, files=files, git=request.git.with_call_targets(targets))

    @property
    def stores(self) -> tuple[SharedStore, ValueStores]:
        """The shared values, and those of this machine."""
        return self._shared, self._values

    @property
    def values_revision(self) -> int:
        """A number that increases whenever this machine's own secrets, variables or environment rules change."""
        return self._values.revision

    def list_bound_repositories(self) -> set[str]:
        """Return the repositories for which this machine stores secrets, variables or environment rules."""
        values = (*self._values.secrets.list(), *self._values.variables.list())
        return {value.repository for value in values} | {name for name, _, _ in self._values.environments.list()}

    def list_shared_secrets(self, provenance: Provenance | None) -> set[str]:
        """Return the names of a repository's shared secrets, including those of environments and of Dependabot."""
        records = self._shared.iter_applicable(provenance.repository_id if provenance else "")
        return {record.name for record in records if record.kind == "secret"}

    def collect_values(self, request: SubmitRequest, *, with_local_secrets: bool = True) -> RunValues:
        """Return the variables and secrets that a run can read. May raise UserError."""
        used = find_secret_usage((request.text, *request.files.values()))
        own = self._read_own_values(request, used)
        own = own if with_local_secrets else replace(own, secrets={})
        return resolve_run_values(own, request, used, self._shared, self._replica)

    def collect_variables(self, request: SubmitRequest, provenance: Provenance) -> Mapping[str, str]:
        """Return the `vars` with which a poller plans a request. May raise UserError."""
        return resolve_for_environment(self.collect_values(self.attach_provenance(request, provenance)).variables, "")

    def select_shared_rules(self, submission: Submission) -> Rules:
        """Return the current shared rules of the environments that a plan refers to."""
        used = find_secret_usage(submission.files.values())
        return self._shared.select(used, submission.git, submission.git.provenance).rules

    def protect_rerun(self, op: Submit, submission: Submission) -> Submit:
        """Mark the tasks of a rerun whose environments have become protected since the original run."""
        shared = self.select_shared_rules(submission)
        own = self._values.environments.get_rules((get_repository_name(submission.git),))
        rules = {**own, **shared, **{name: rule for name, rule in own.items() if rule.protected}}
        return mark_protected_tasks(op, submission, rules)

    def build_registration(self, request: SubmitRequest, *, shared: bool) -> RegisteredWorkflow:
        """Return a workflow with this machine's own values. Shared values are added whenever a run starts.

        Only this machine starts the runs of a `shared` registration.
        """
        if request.artifacts:
            raise UserError("a registered workflow cannot start with artifacts", "put the files in its source tree")
        if request.pause_s:
            raise UserError("a registered workflow cannot pause its failed jobs", "coterie rerun RUN --failed --debug")
        used = find_secret_usage((request.text, *request.files.values()))
        own = self._read_own_values(request, used)
        readers = [self._replica.me] if shared else self._list_registration_readers(request.git.provenance)
        return RegisteredWorkflow(
            file=request.file,
            text=request.text,
            git=request.git.with_pause(0),
            inputs=request.inputs,
            files=request.files,
            variables=used.select_variables(apply_overrides(own.variables, request.variables)),
            secrets=self._values.seal_secrets(used, request.secrets, self._replica.me, readers, own.secrets),
            environments=own.rules,
            precedence=own.precedence,
            priority=request.priority,
            placement=request.placement,
            care=request.care,
            retries=request.retries,
        )

    def _list_registration_readers(self, provenance: Provenance | None) -> list[PeerId]:
        """Return the members that may start a registered workflow with its secrets.

        A user who registers a workflow hands it to all permanent members. A watched repository's workflows need no such
        consent.
        """
        replica = self._replica
        members = list_registration_readers(replica)
        if provenance is None or not provenance.is_fetched:
            return members
        return [peer for peer in members if peer == replica.me or replica.coterie.repositories.is_poller(peer)]

    def _read_own_values(self, request: SubmitRequest, used: SecretUsage) -> OwnValues:
        """Return the values that this machine stores for a workflow, excluding those of other repositories."""
        stores, repositories, provenance = self._values, request.repositories, request.git.provenance
        recorded = self._replica.coterie.repositories.get(provenance.repository_id) if provenance else None
        rules = stores.environments.get_rules(repositories)
        precedence: dict[str, str] = {}
        for kind, store, referenced, overrides in (
            ("secret", stores.secrets, used.secrets, request.secrets),
            ("variable", stores.variables, used.variables, request.variables),
        ):
            marks = {
                name: BOUND_TO_PATTERN if is_pattern_scope(scope) else BOUND_TO_REPOSITORY
                for name, scope in store.get_scopes(repositories, recorded).items()
                if scope
            }
            marks |= dict.fromkeys(map(str.upper, overrides), PASSED_EXPLICITLY)
            precedence |= {build_precedence_key(kind, name): marks[name] for name in marks if referenced & {name, ALL}}
        return OwnValues(
            stores.secrets.get_values(repositories, recorded),
            stores.variables.get_values(repositories, recorded),
            {name: rules[name] for name in rules if used.environments & {name, ALL}},
            precedence,
        )


def require_debuggable(care: ExecutionGuarantee) -> None:
    """Raise UserError if a run cannot be a debug run."""
    if care == "at-most-once":
        raise UserError(
            "an at-most-once run cannot be debugged, because steps may be retried", "submit it without --care"
        )


def apply_event_context(request: SubmitRequest) -> SubmitRequest:
    """Complete the request's pull request payload, and derive its git ref from the event and the payload."""
    payload = build_pull_request_payload(request.event, request.payload, request.git)
    return replace(request, payload=payload, git=merge_git_metadata(request.event, payload, request.git))


def plan_submission(
    request: SubmitRequest,
    source: Cid | None,
    blobs: Blobs,
    run_values: RunValues,
    replica: ReplicaQueries,
    trigger_key: TriggerKey | None = None,
    skips_other_platforms: bool | None = None,
) -> Submit:
    """Plan a run whose source tree is the blob `source`, and return its op. May raise InvalidWorkflow or UserError.

    Inputs normally require `workflow_dispatch`, but a registered workflow gets its registered inputs on every event.
    """
    authority = derive_authority(
        request.event, request.payload, request.git, run_values.rules, withheld=run_values.denied
    )
    if not request.git.run_number:
        request = replace(request, git=RunMetadata(run_number=str(get_next_run_number(request, replica))) | request.git)
    restricted = (name for name, rules in run_values.rules.items() if rules.restricts_refs)
    request = replace(request, git=request.git.with_restricted_environments(restricted))
    with pause_gc():
        options = _build_options(request, replica, skips_other_platforms)
        options = replace(options, has_pattern_secrets=run_values.has_pattern_secrets)
        submission = _build_submission(request, run_values, options, allow_inputs=trigger_key is not None)
        images = read_image_record(replica.coterie.get_notes(IMAGES_TOPIC)).labels
        submission = pin_images(restrict_environments(submission, authority), images)
        if mentions_state(submission.files.values()):
            submission = replace(submission, options=replace(submission.options, has_state=True))
        gates = build_gates(submission, authority.approvers, request.placement == "job")
    plan = submission.plan
    tasks = reserve_withheld_tasks(build_task_specs(plan, request.placement, gates, submission.options), submission)
    tasks = reserve_held_tasks(tasks, request.git.provenance, replica.coterie.get_notes)
    inputs = {name: value for name, value in request.inputs.items() if name != ON_BEHALF_OF_INPUT}
    op = Submit(
        workflow=(plan.run_name or plan.name)[:TITLE_CHARS_MAX],
        event=request.event,
        plan=blobs.put(encode_submission(submission)),
        source=source,
        inputs={**inputs, **({ON_BEHALF_OF_INPUT: authority.requester} if authority.requester else {})},
        priority=request.priority,
        placement=request.placement,
        guarantee=request.care,
        retries=request.retries,
        tasks=scope_tasks(tasks, submission),
        group=scope_group(build_group(plan.concurrency), submission),
        trigger_key=trigger_key,
        artifacts=tuple(_find_artifact(name, cid, blobs) for name, cid in request.artifacts.items()),
    )
    op = mark_protected_tasks(op, submission, run_values.rules)
    op = attach_facts(op, submission, has_secret_action_url=has_secret_for_workers(replica))
    return attach_large_inputs(op, submission, blobs, replica)


def _find_artifact(name: str, text: str, blobs: Blobs) -> Artifact:
    try:
        cid = blob_cid_from_text_untrusted(text)
    except BadMessage as error:
        raise UserError(f"the artifact {name} has an invalid CID: {error}") from None
    if not blobs.touch(cid):
        raise UserError(f"the artifact {name} is not on this machine", "upload it again")
    return Artifact(name, cid, blobs.get_size(cid))


def get_next_run_number(request: SubmitRequest, replica: ReplicaQueries) -> int:
    """Return the number of a workflow's next run, counting those under former names and on the forge."""
    names = get_repository_name(request.git), *request.git.former_names.split()
    count = sum(replica.runs.get_next_number(name, request.file) - 1 for name in names)
    provenance = request.git.provenance
    offsets = replica.coterie.get_notes(build_topic(provenance.repository_id, RUN_NUMBERS)) if provenance else {}
    offset = offsets.get(request.file.rpartition("/")[2])
    return 1 + count + (int(offset.text) if offset and offset.text.isdecimal() else 0)


def _build_options(request: SubmitRequest, replica: ReplicaQueries, skips_by_default: bool | None) -> RunOptions:
    provenance = request.git.provenance
    choices = (request.skip_other_platforms, skips_by_default, provenance is not None and provenance.is_added)
    skips = next(choice for choice in choices if choice is not None)
    offered = list_offered_platforms(replica) if skips else ()
    name_style = provenance.host_type if provenance is not None and provenance.moved_as else ""
    return RunOptions(request.matrix, request.env, skips, offered, has_rules_v3=True, name_style=name_style)


def list_offered_platforms(replica: ReplicaQueries) -> tuple[str, ...]:
    """Return the Windows and macOS labels of the members that run jobs."""
    labels = {label for peer in replica.members.find_with_role("work") for label in replica.capacity.get_labels(peer)}
    return tuple(sorted(filter(is_other_platform, labels)))


def attach_facts(op: Submit, submission: Submission, *, has_secret_action_url: bool = False) -> Submit:
    """Attach the facts that policies evaluate.

    If the op would exceed its limits, omit the actions from the facts, and then the tags too. Only an op that had no
    facts can remain without them. A rerun must not keep those of its predecessor, which another member may have forged.
    """
    facts = build_run_facts(submission, op.placement)
    secret_jobs = list_secret_jobs(submission)
    if has_secret_action_url:  # a machine that cannot read it would take actions of the same names from elsewhere
        jobs = (facts.actions or {}).items()
        secret_jobs |= {job for job, used in jobs if not all(action.startswith("coterie/") for action in used)}
    facts = limit_run_facts(facts)
    if secret_jobs:
        facts = replace(facts, secret_jobs=(WHOLE_RUN,) if op.placement == "run" else tuple(sorted(secret_jobs)))
    without_actions = replace(facts, actions=None)
    smallest = replace(without_actions, tags={}, secret_jobs=())
    candidates = [replace(op, facts=item) for item in (facts, without_actions, smallest)]
    fallback = op if op.facts is None and not facts.pause_s else candidates[-1]
    return next((candidate for candidate in candidates if not find_op_error(candidate)), fallback)


def _build_submission(
    request: SubmitRequest, run_values: RunValues, options: RunOptions, *, allow_inputs: bool
) -> Submission:
    """Build the plan and its context. With `allow_inputs`, inputs are accepted for any event."""
    workflow, reading, needs = read_workflow(request.file, request.text, request.files)
    event = resolve_event(request.file, workflow, request.event)
    if request.inputs and event != DISPATCH and not allow_inputs:
        raise UserError(f"the event {event} does not accept inputs", f"inputs require the {DISPATCH} event")
    inputs = resolve_inputs(workflow.inputs, request.inputs) if event == DISPATCH or request.inputs else {}
    git = RunMetadata(run_id=_generate_placeholder_run_id()) | request.git
    payload = complete_payload(event, request.payload, git, request.file, inputs)
    contexts: dict[str, Json] = {
        "github": {"workflow": workflow.name or request.file, **build_static_github_context(event, payload, git)},
        "inputs": inputs,
        "vars": dict(resolve_for_environment(run_values.variables, "")),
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
        shared_secrets=run_values.shared_secrets,
        options=options,
    )
    submission = select_jobs(submission, request.jobs)
    if git.is_shadow:
        submission = skip_jobs_with_effects(submission)
    check_matrix(options.matrix, submission.plan.jobs)
    if request.placement == "job":
        return submission
    jobs = tuple(add_called_labels(submission, job) for job in submission.plan.jobs)
    return replace(submission, plan=replace(plan, jobs=jobs))


def _generate_placeholder_run_id() -> str:
    """Return a stand-in for the run ID, which is not assigned yet. Concurrency groups often use it for uniqueness."""
    return str(secrets.randbits(48))


class LimitReached(TryLater):
    """No machine accepts a run, because its submitter has reached a per-member limit on each of them."""

    code = "limit-reached"


def require_capacity(op: Submit, replica: ReplicaQueries) -> None:
    """Raise LimitReached if this peer has reached a limit on every machine that could run one of the op's tasks."""
    reached = {peer: replica.capacity.get_reached_limits(peer, replica.me, DISK, QUEUED) for peer in replica.members}
    limits = {peer: usage for peer, usage in reached.items() if usage}
    for spec in op.tasks if limits else ():
        eligible = [peer for peer in replica.members if _is_eligible(peer, op, spec, replica)]
        if eligible and limits.keys() >= set(eligible):
            details = "; ".join(
                sorted(f"{replica.members.get_name(peer)}: {format_limits(limits[peer])}" for peer in eligible)
            )
            kinds = {usage.limit for peer in eligible for usage in limits[peer]}
            hint = "; or ".join(hint for limit, hint in LIMIT_HINTS.items() if limit in kinds)
            raise LimitReached(f"no machine can accept {spec.id} now: you have reached your limits ({details})", hint)


def _is_eligible(peer: PeerId, op: Submit, spec: TaskSpec, replica: ReplicaQueries) -> bool:
    """Return whether the machine would accept the task, ignoring per-member limits."""
    capacity = replica.capacity
    works = replica.members.may(peer, "work") and capacity.get_slots(peer) > 0
    return (
        works
        and capacity.offers(peer, spec.labels)
        and not capacity.get_policy_rejection(peer, collect_task_facts(op, (replica.me,), spec))
    )
