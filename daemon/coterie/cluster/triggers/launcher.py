"""Builds the submission for a registered workflow that has been triggered."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

import structlog

from coterie.cluster.repository_lookup import update_provenance
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.lineage import list_causers, list_causing_people, list_non_pollers
from coterie.cluster.runs.submission import apply_event_context, plan_submission
from coterie.cluster.secrets.run_values import OwnValues, RunValues, resolve_run_values
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.triggers.automatic_runs import place_at_commit
from coterie.cluster.triggers.listeners import Listener, ListenerCache
from coterie.cluster.triggers.workflow_runs import build_workflow_run_event, get_repository_identity
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import RunId, Submit
from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotARecipient, NotFound, TryLater
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from coterie_protocols.workflow.authority.repository_scope import may_follow
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.blobs.registration import RegisteredWorkflow, decode_registration_untrusted
from coterie_protocols.workflow.events.trigger_filters import decide
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.static_contexts import build_repository_payload
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted
from coterie_protocols.workflow.secrets.secret_usage import find_secret_usage

SCHEDULE: Final = "schedule"

log = structlog.get_logger(__name__)


class WorkflowLauncher:
    """Prepares runs of registered workflows from locally stored blobs. `key` is the local peer's signing key."""

    def __init__(self, blobs: Blobs, key: SigningKey, skips_other_platforms: bool | None = None) -> None:
        self.skips_other_platforms = skips_other_platforms
        self._blobs = blobs
        self._key = key
        self._listeners = ListenerCache(blobs)
        self._last_plan: tuple[Cid, Submission] | None = None
        """The most recently read plan, cached because one run can trigger several workflows."""

    def prepare(self, start: StartWorkflow, replica: ReplicaQueries) -> Submit | None:
        """Return the op to submit, or None if the workflow's filters do not match.

        May raise UserError or BadMessage.
        """
        listener = self._listeners.read(start.register.workflow)
        listener = replace(listener, git=update_provenance(replica.coterie.repositories, listener.git, start.author))
        payload = self._build_payload(start, listener, replica)
        if payload is None:
            return None
        decision = decide(listener.triggers, start.event, payload, None)
        if not decision.starts:
            log.info("registered workflow not started", workflow=start.trigger_key.workflow, reason=decision.reason)
            return None
        cause = listener.git if start.event == SCHEDULE or start.plan is None else self._read_plan(start.plan).git
        git = _inherit_actor(listener.git, cause)
        upstream = None if start.event == SCHEDULE else replica.runs.get(RunId(start.subject))
        repositories = replica.coterie.repositories
        git = git.with_requester(" ".join(list_causers(upstream, replica)) if upstream else "")
        if upstream is not None and start.plan is not None:
            git = git.with_upstream_people(list_causing_people(upstream, cause, replica))
        if upstream is not None:
            git = git if repositories.is_fetched(upstream) else git.without_fetch()
        workflow = replace(read_registration(self._blobs, start.register.workflow), git=git)
        is_fetched = repositories.is_poller(start.author)
        request = build_request(workflow, start.event, payload, workflow.inputs, is_fetched=is_fetched)
        _leave_to_pollers(request.git, replica)
        run_values = reseal_values(workflow, request, start.author, self._key, replica)
        op = plan_submission(
            request,
            start.register.source,
            self._blobs,
            run_values,
            replica,
            start.trigger_key,
            self.skips_other_platforms,
        )
        if upstream is not None:
            return replace(op, forge_order=replica.transitions.locate_run(upstream))
        return place_at_commit(replica, op, request.git.ref, request.git.sha)

    def _read_plan(self, plan: Cid) -> Submission:
        if self._last_plan is None or self._last_plan[0] != plan:
            self._last_plan = plan, decode_submission_untrusted(self._blobs.read_bytes(plan))
        return self._last_plan[1]

    def _build_payload(
        self, start: StartWorkflow, listener: Listener, replica: ReplicaQueries
    ) -> Mapping[str, Json] | None:
        """Return the event's payload, or None if the event belongs to another repository."""
        if start.event == SCHEDULE or start.plan is None:
            return {"schedule": start.subject}
        run = replica.runs.get(RunId(start.subject))
        if run is None or run.submission is None:
            raise NotFound(f"run {start.subject} not found")
        submission, repositories = self._read_plan(start.plan), replica.coterie.repositories
        is_fetched = repositories.is_fetched(run)
        is_by_pollers = not list_non_pollers(run, replica)
        if not may_follow(listener.git, submission.git, is_upstream_fetched=is_fetched, is_by_pollers=is_by_pollers):
            return None
        if submission.plan.file == APPROVAL_FILE:  # its success must not pass for that of a workflow that matches `*`
            return None
        event = build_workflow_run_event(start.action, run, submission, replica.runs, replica.members.get_name)
        identity = get_repository_identity(submission.payload)
        if identity and submission.git.repository == listener.git.repository:
            event["repository"] = build_repository_payload(listener.git) | identity
        return event


def _inherit_actor(git: RunMetadata, cause: RunMetadata) -> RunMetadata:
    """Return a workflow's metadata with the actor of its cause: its registration, or the run that it follows."""
    cause = cause.with_actor(cause.actor or git.actor, cause.actor_id)
    git |= RunMetadata(unconfirmed_actor=cause.unconfirmed_actor).drop_empty()
    return git.with_actor(UNKNOWN_USER if cause.has_unverified_name else cause.actor, cause.actor_id)


def _leave_to_pollers(git: RunMetadata, replica: ReplicaQueries) -> None:
    """Raise TryLater if a run would lose the authority of a fetched commit here, but not on another online member."""
    is_poller, provenance = replica.coterie.repositories.is_poller, git.provenance
    if (
        provenance
        and provenance.is_fetched
        and not is_poller(replica.me)
        and any(map(is_poller, replica.members.online))
    ):
        raise TryLater("only a poller can vouch for the workflow's commit, so an online poller will start it")


def read_registration(blobs: Blobs, cid: Cid) -> RegisteredWorkflow:
    """Decode a registered workflow from a locally stored blob. May raise BadMessage."""
    return decode_registration_untrusted(blobs.read_bytes(cid))


def reseal_values(
    workflow: RegisteredWorkflow, request: SubmitRequest, author: PeerId, key: SigningKey, replica: ReplicaQueries
) -> RunValues:
    """Return the values that `author` registered and the current shared ones, sealed for a run that this peer submits.

    Values of environments that the run may not use are omitted. Raise NotARecipient if the secrets were not sealed for
    this peer, in which case another peer must start the run.
    """
    try:
        secrets = open_sealed_untrusted(workflow.secrets, author, key) if workflow.secrets else {}
    except NotARecipient:
        name = replica.members.get_name(author)
        raise NotARecipient(
            f"this machine cannot decrypt the secrets that {name} registered with the workflow", f"start it on {name}"
        ) from None
    own = OwnValues(secrets, workflow.variables, workflow.environments, workflow.precedence)
    used = find_secret_usage((workflow.text, *workflow.files.values()))
    return resolve_run_values(own, request, used, SharedStore(replica, key), replica)


def build_request(
    workflow: RegisteredWorkflow,
    event: str,
    payload: Mapping[str, Json],
    inputs: Mapping[str, str],
    *,
    is_fetched: bool,
) -> SubmitRequest:
    """Build the request to run a registered workflow for an event, as if the user had submitted it.

    Unless `is_fetched` is true, the run does not inherit the poller's word for the commit and the event.
    """
    provenance = workflow.git.provenance
    if provenance is not None and not is_fetched:
        provenance = replace(provenance, is_fetched=False)
    request = SubmitRequest(
        file=workflow.file,
        text=workflow.text,
        event=event,
        payload=payload,
        inputs=inputs,
        priority=workflow.priority,
        placement=workflow.placement,
        care=workflow.care,
        retries=workflow.retries,
        git=workflow.git.with_provenance(provenance),
        files=workflow.files,
    )
    return apply_event_context(request)
