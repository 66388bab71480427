"""Registers workflows for the user, shows them, and starts those that an event of the user's is for."""

import secrets
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

import trio

from coterie.cluster.requests import RegisterRequest, SubmitRequest, TriggerRequest
from coterie.cluster.runs.submitting import SentValues, Submitter, planned
from coterie.cluster.triggers.launcher import read_registration, request_for, sealed_anew
from coterie.cluster.triggers.listeners import Listener, Listeners
from coterie.cluster.triggers.views import InputsView, InputView, OutcomeView, RegistrationView, ScheduleView
from coterie.peer.copies import Copies
from coterie.peer.peer import Peer
from coterie.ports.blobs import Blobs
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.clock.ops import Missed, Occasion, Overlap, Register, RunId, Unregister
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound, UserError
from coterie_protocols.identity import SigningKey
from coterie_protocols.scheduling.cron import next_time
from coterie_protocols.scheduling.registrations import Registration
from coterie_protocols.workflow.calls import CALL
from coterie_protocols.workflow.inputs import typed_inputs
from coterie_protocols.workflow.model import InputSpec, Plan
from coterie_protocols.workflow.plan import plan_workflow, read_workflow
from coterie_protocols.workflow.registration import RegisteredWorkflow, registration_to_bytes
from coterie_protocols.workflow.trigger_filters import deafness

NAME_CHARS_MAX: Final = 200
CRON_CHARS_MAX: Final = 200
"""The name of an occasion holds the schedule, and has 256 characters at most."""


class RegisteredWorkflows:
    """Registers, lists and removes workflows by way of the user's own peer, whose key is `key`."""

    def __init__(self, peer: Peer, blobs: Blobs, copies: Copies, key: SigningKey, submitter: Submitter) -> None:
        self._peer = peer
        self._blobs = blobs
        self._copies = copies
        self._key = key
        self._submitter = submitter
        self._listeners = Listeners(blobs)

    def registered(self) -> tuple[RegistrationView, ...]:
        """All registered workflows by name."""
        return tuple(self._view(each) for each in self._peer.replica.coterie.registrations.values())

    def _view(self, registration: Registration) -> RegistrationView:
        op, header = registration.op, registration.header
        runs = self._peer.replica.runs.for_workflow(op.name)
        last = runs[-1] if runs else None
        begun = last.origin.submitted_ms if last is not None and last.origin is not None else None
        return RegistrationView(
            name=op.name,
            events=op.events,
            schedules=tuple(_schedule(cron, zone) for cron, zone in op.schedules),
            missed=op.missed,
            overlap=op.overlap,
            registered_by=header.author,
            registered_at=rfc3339(header.time_ms),
            last_run=last.id if last is not None else None,
            last_status=self._peer.replica.runs.status(last) if last is not None else None,
            last_at=None if begun is None else rfc3339(begun),
        )

    async def register(self, request: RegisterRequest, source: Path | None = None) -> RegistrationView:
        """Registers a workflow, in the place of an earlier one of that name. Raises UserError."""
        tree = None if source is None else await trio.to_thread.run_sync(self._blobs.put_file, source)
        name = await self.enrol(request.name, request.submit, tree, request.missed, request.overlap)
        return self._view(self._peer.replica.coterie.registrations[name])

    async def enrol(
        self,
        name: str,
        submit: SubmitRequest,
        source: Cid | None,
        missed: Missed = "latest",
        overlap: Overlap = "allow",
        *,
        shared: bool = False,
    ) -> str:
        """Registers a workflow whose source tree is a blob, unless it is registered just so; returns its name.

        With `shared` it is one that the members look after in turn, and this one does so now.
        """
        submit = await self._submitter.complete(submit)
        plan = _checked(submit)
        name = name or plan.name
        schedules = tuple(dict.fromkeys(pair for trigger in plan.triggers for pair in trigger.schedules))
        if len(name) > NAME_CHARS_MAX or any(len(cron) > CRON_CHARS_MAX for cron, _ in schedules):
            raise UserError(
                f"a name has {NAME_CHARS_MAX} characters at most, a schedule {CRON_CHARS_MAX}", "use --name"
            )
        blob = self._blobs.put(registration_to_bytes(_kept(submit, self._submitter.carried(submit, by_others=True))))
        op = Register(name, blob, source, plan.events, schedules, missed, overlap, shared)
        known = self._peer.replica.coterie.registrations.get(name)
        if known is None or known.op != op or (shared and known.header.author != self._peer.replica.me):
            await self._peer.register(op)
        return name

    async def unregister(self, name: str) -> None:
        """Takes a registered workflow off. Raises NotFound."""
        known = self._peer.replica.coterie.registrations.get(name)
        await self._peer.register(Unregister(name, shared=known is not None and known.op.shared))

    async def keep(self, prefix: str, names: Collection[str], *, shared: bool = False) -> None:
        """Takes off whose name begins with `prefix` and is not among `names`; what another member registered stays,
        unless it is `shared`."""
        replica = self._peer.replica
        for name, known in tuple(replica.coterie.registrations.items()):
            mine = shared or replica.local.may_change((known.header.author,))
            if name.startswith(prefix) and name not in names and mine and known.op.shared == shared:
                await self._peer.register(Unregister(name, shared))

    async def submit(self, request: SubmitRequest, source: Cid, occasion: Occasion) -> RunId:
        """Submits a run for an occasion, unless there is one. Raises UserError."""
        known = self._peer.replica.runs.for_trigger(occasion)
        if known is not None:
            return known.id
        return await self._peer.submit(await self._submitter.submission(request, source, occasion))

    async def trigger(self, request: TriggerRequest) -> tuple[OutcomeView, ...]:
        """Starts every registered workflow that listens to an event and lets it through."""
        chance = secrets.token_hex(8)
        wanted = (
            (self._named(request.workflow),)
            if request.workflow
            else tuple(self._peer.replica.coterie.registrations.values())
        )
        return tuple([await self._outcome(each, request, f"{request.event}/{chance}") for each in wanted])

    async def inputs(self, name: str) -> InputsView:
        """The inputs of a registered workflow, with the values that it was registered with. Raises NotFound."""
        workflow = await self._read(self._named(name))
        file, _, _ = read_workflow(workflow.file, workflow.text, workflow.files)
        return InputsView(name, tuple(_input(each, spec, workflow.inputs) for each, spec in file.inputs.items()))

    def _named(self, name: str) -> Registration:
        registration = self._peer.replica.coterie.registrations.get(name)
        if registration is None:
            raise NotFound(f"no workflow {name!r} is registered", "see: coterie workflow registered")
        return registration

    async def _read(self, registration: Registration) -> RegisteredWorkflow:
        """Fetches what was registered, if it is not here. Raises UserError, BadMessage."""
        cid = registration.op.workflow
        await self._copies.need((cid,), (registration.header.author,))
        return read_registration(self._blobs, cid)

    async def _listener(self, registration: Registration) -> Listener:
        """Reads what a registered workflow listens to. Raises UserError, BadMessage."""
        if not self._listeners.knows(registration.op.workflow):
            await self._read(registration)
            await trio.lowlevel.checkpoint()  # to read one takes half a millisecond, and there may be a thousand
        return self._listeners.read(registration.op.workflow)

    async def _outcome(self, registration: Registration, request: TriggerRequest, key: str) -> OutcomeView:
        op, author = registration.op, registration.header.author
        if op.shared and author != self._peer.replica.me:
            return OutcomeView(
                op.name, None, f"{self._peer.replica.members.name_of(author)} looks after it: trigger it there"
            )
        if request.event not in op.events:
            return OutcomeView(op.name, None, deafness(op.events, request.event))
        try:
            decision = (await self._listener(registration)).decide(request.event, request.payload, request.changed)
            if not decision.starts:
                return OutcomeView(op.name, None, decision.reason)
            workflow = await self._read(registration)
            wanted = request_for(workflow, request.event, request.payload, {**workflow.inputs, **request.inputs})
            carried = sealed_anew(workflow, wanted, registration.header.author, self._key, self._peer.replica)
            occasion = Occasion(op.name, key)
            run = await self._peer.submit(
                planned(wanted, op.source, self._blobs, carried, self._peer.replica.runs, occasion)
            )
        except (UserError, BadMessage) as error:
            return OutcomeView(op.name, None, f"it cannot be started: {error}")
        return OutcomeView(op.name, run, decision.reason)


def _checked(request: SubmitRequest) -> Plan:
    """The plan of a workflow that can start by itself. Raises InvalidWorkflow, UserError."""
    plan = plan_workflow(request.file, request.text, event=None, files=request.files, require_inputs=False)
    if set(plan.events) == {CALL}:
        raise UserError(f"{request.file} runs only when another workflow calls it", "register the one that calls it")
    if request.inputs:
        typed_inputs(plan.inputs, request.inputs)
    return plan


def _kept(submit: SubmitRequest, carried: SentValues) -> RegisteredWorkflow:
    return RegisteredWorkflow(
        file=submit.file,
        text=submit.text,
        git=submit.git,
        inputs=submit.inputs,
        files=submit.files,
        variables=carried.variables,
        secrets=carried.secrets,
        environments=carried.rules,
        priority=submit.priority,
        placement=submit.placement,
        care=submit.care,
        retries=submit.retries,
    )


def _input(name: str, spec: InputSpec, given: Mapping[str, str]) -> InputView:
    default = given.get(name, spec.default)
    return InputView(name, spec.type, spec.required, default, spec.options, spec.description)


def _schedule(cron: str, zone: str) -> ScheduleView:
    at_ms = next_time(cron, zone, unix_ms())
    return ScheduleView(cron, zone or "UTC", None if at_ms is None else rfc3339(at_ms))
