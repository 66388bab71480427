"""`coterie workflow trigger`: starts the registered workflows that match an event which a user sends."""

import json
import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol

from coterie.cluster.repository_lookup import update_provenance
from coterie.cluster.requests import TriggerRequest
from coterie.cluster.runs.submission import plan_submission
from coterie.cluster.triggers.automatic_runs import ConvertRegistration, keep_registration
from coterie.cluster.triggers.launcher import build_request, reseal_values
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.triggers.views import OutcomeErrorView, OutcomeView
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import RunId, TriggerKey
from coterie_protocols.errors import BadMessage, NotAllowed, TryLater, UserError
from coterie_protocols.identity import SigningKey
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.workflow.events.trigger_filters import format_missing_trigger, get_string_at
from coterie_protocols.workflow.planning.inputs import DISPATCH


class RepositoryDispatcher(Protocol):
    """The source of a repository's current commits for `workflow_dispatch`."""

    async def dispatch(self, repository_id: str, path: str, ref: str, inputs: Mapping[str, str]) -> RunId:
        """Run a workflow at the head of a ref, by default the default branch. Raise UserError on failure."""
        ...


class ManualTriggers:
    """Starts workflows through the local peer, whose signing key is `key`."""

    def __init__(
        self,
        node: Node,
        registry: WorkflowRegistry,
        blobs: Blobs,
        key: SigningKey,
        dispatcher: RepositoryDispatcher,
        convert: ConvertRegistration = keep_registration,
    ) -> None:
        self._node = node
        self._registry = registry
        self._blobs = blobs
        self._key = key
        self._dispatcher = dispatcher
        self._convert = convert

    async def trigger(self, request: TriggerRequest) -> tuple[OutcomeView, ...]:
        """Start every registered workflow whose triggers and filters match the event. May raise UserError."""
        try:
            json.dumps([dict(request.payload), dict(request.inputs)], ensure_ascii=False).encode()
        except UnicodeEncodeError:
            raise UserError("the event's ref, payload or inputs are not valid Unicode", "pass them as UTF-8") from None
        nonce = secrets.token_hex(8)
        registrations = (
            (self._registry.get_registration(request.workflow),)
            if request.workflow
            else tuple(self._node.coterie.registrations.values())
        )
        return tuple(
            [
                await self._trigger_workflow(registration, request, f"{request.event}/{nonce}")
                for registration in registrations
            ]
        )

    async def _dispatch(self, registration: Registration, request: TriggerRequest) -> RunId | None:
        """Start a repository's workflow from its poller's commit. Return None if the registered commit has to serve.

        That is so for a workflow that was registered by hand, for a custom payload, and while a watcher is offline.
        Raise UserError if the request names a ref that cannot be served.
        """
        node, author = self._node, registration.header.author
        ref, listener = get_string_at(request.payload, "ref"), await self._registry.fetch_listener(registration)
        provenance = listener.git.provenance
        is_polled = provenance is not None and provenance.is_fetched and request.payload.keys() <= {"ref"}
        if provenance and is_polled and (registration.op.shared or node.members.is_online(author)):
            try:
                return await self._dispatcher.dispatch(provenance.repository_id, listener.file, ref, request.inputs)
            except TryLater:
                if registration.op.shared or node.members.is_online(author):  # a watcher may have failed meanwhile
                    raise
        registered_ref = listener.git.ref
        if ref and registered_ref and ref not in (registered_ref, listener.git.ref_name):
            raise UserError(f"only {registered_ref} is available, not {ref}")
        return None

    async def _trigger_workflow(self, registration: Registration, request: TriggerRequest, key: str) -> OutcomeView:
        op, author = registration.op, registration.header.author
        if request.event not in op.events:
            return OutcomeView(op.name, None, format_missing_trigger(op.events, request.event))
        try:
            if request.event == DISPATCH and (run := await self._dispatch(registration, request)):
                return OutcomeView(op.name, run, f"it is triggered by {DISPATCH}")
            decision = (await self._registry.fetch_listener(registration)).decide(
                request.event, request.payload, request.changed
            )
            if not decision.starts:
                return OutcomeView(op.name, None, decision.reason)
            if op.shared and author != self._node.me:
                name = self._node.members.get_name(author)
                refusal = NotAllowed(
                    f"it is managed by {name}: trigger it on that machine", f"run the command on {name}"
                )
                return _describe_failure(op.name, refusal.message, refusal)
            op = await self._convert(registration)
            workflow = await self._registry.fetch_workflow(replace(registration, op=op))
            git = update_provenance(self._node.coterie.repositories, workflow.git, author)
            workflow = replace(workflow, git=git.with_requester(""))
            submit_request = build_request(
                workflow, request.event, request.payload, {**workflow.inputs, **request.inputs}, is_fetched=False
            )
            run_values = reseal_values(workflow, submit_request, registration.header.author, self._key, self._node)
            trigger_key = TriggerKey(op.name, key)
            submitter = self._registry.submitter
            skips = submitter.skips_other_platforms
            submit = plan_submission(submit_request, op.source, self._blobs, run_values, self._node, trigger_key, skips)
            run = await self._node.submit(await submitter.split_tests(submit))
        except (UserError, BadMessage) as error:
            cause = error if isinstance(error, UserError) else UserError(str(error), "register the workflow again")
            return _describe_failure(op.name, f"it cannot be started: {error}", cause)
        return OutcomeView(op.name, run, decision.reason)


def _describe_failure(workflow: str, reason: str, error: UserError) -> OutcomeView:
    return OutcomeView(workflow, None, reason, OutcomeErrorView(error.code, error.exit_code, error.hint))
