"""Registers, lists and reads the workflows that start automatically."""

import shlex
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.actions.action_sources import RemoteFinder
from coterie.cluster.requests import RegisterRequest, SubmitRequest
from coterie.cluster.runs.source_trees import store_source
from coterie.cluster.runs.submission import TITLE_CHARS_MAX, Submitter
from coterie.cluster.triggers.automatic_runs import CopyBlobs
from coterie.cluster.triggers.launcher import read_registration
from coterie.cluster.triggers.listeners import Listener, ListenerCache
from coterie.cluster.triggers.registered_repositories import (
    NAME_CHARS_MAX,
    RegisteredFile,
    are_unrelated,
    list_registered_files,
    qualify_name,
)
from coterie.cluster.triggers.views import InputsView, InputView, RegistrationView, ScheduleView
from coterie.formats.projects import parse_project_untrusted
from coterie.formats.short_names import matches_path
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.disk_quotas import QuotaExceeded
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.clock.ops import MissedRunPolicy, OverlapPolicy, Register, Unregister, get_referenced_blobs
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound, TryLater, UserError, format_truncated_list
from coterie_protocols.scheduling.triggers.cron import find_next_time
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.scheduling.triggers.workflow_starter import WORKFLOW_RUN
from coterie_protocols.workflow.blobs.registration import RegisteredWorkflow, encode_registration
from coterie_protocols.workflow.model import InputSpec, Plan
from coterie_protocols.workflow.planning.calls import CALL
from coterie_protocols.workflow.planning.inputs import resolve_inputs
from coterie_protocols.workflow.planning.plan import plan_workflow, read_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

CRON_CHARS_MAX: Final = 200
"""The cron expression becomes part of a trigger key, which is limited to 256 characters."""


class WorkflowRegistry:
    """Registers, lists and unregisters workflows through the local peer."""

    def __init__(
        self, node: Node, blobs: Blobs, blob_fetcher: BlobFetcher, submitter: Submitter, copy_blobs: CopyBlobs
    ) -> None:
        self._copy_blobs = copy_blobs
        self._node = node
        self._blobs = blobs
        self._blob_fetcher = blob_fetcher
        self.submitter = submitter
        self._listeners = ListenerCache(blobs)

    @property
    def values_revision(self) -> int:
        """A number that increases when this machine's own values change, which outdates its registrations."""
        return self.submitter.values_revision

    def list_registrations(self) -> tuple[RegistrationView, ...]:
        """Return all registered workflows, ordered by name."""
        return tuple(self._build_view(registration) for registration in self._node.coterie.registrations.values())

    def _build_view(self, registration: Registration) -> RegistrationView:
        op, header = registration.op, registration.header
        runs = self._node.runs.find_by_workflow(op.name)
        last_run = runs[-1] if runs else None
        submitted_ms = last_run.origin.submitted_ms if last_run is not None and last_run.origin is not None else None
        return RegistrationView(
            name=op.name,
            title=self._read_title(op.workflow),
            events=op.events,
            schedules=tuple(_build_schedule_view(cron, zone) for cron, zone in op.schedules),
            missed=op.missed,
            overlap=op.overlap,
            registered_by=header.author,
            registered_at=format_rfc3339(header.time_ms),
            last_run=last_run.id if last_run is not None else None,
            last_conclusion=self._node.runs.get_conclusion(last_run) if last_run is not None else None,
            last_status=self._node.runs.get_status(last_run) if last_run is not None else None,
            last_at=None if submitted_ms is None else format_rfc3339(submitted_ms),
        )

    def _read_title(self, workflow: Cid) -> str:
        """Any submitter can register a blob that is missing or malformed, which must not break the list."""
        with suppress(KeyError, OSError, BadMessage, UserError):
            return self._listeners.read(workflow).title[:TITLE_CHARS_MAX]
        return ""

    async def register(self, request: RegisterRequest, source: Path | None = None) -> RegistrationView:
        """Register a workflow, replacing any with the same name. May raise UserError."""
        tree = await store_source(self._blobs, request.submit, source)
        name = await self.ensure_registered(request.name, request.submit, tree, request.missed, request.overlap)
        return self._build_view(self._node.coterie.registrations[name])

    async def ensure_registered(
        self,
        name: str,
        submit: SubmitRequest,
        source: Cid | None,
        missed: MissedRunPolicy = "latest",
        overlap: OverlapPolicy = "allow",
        *,
        shared: bool = False,
        provenance: Provenance | None = None,
        find_shared: RemoteFinder | None = None,
    ) -> str:
        """Register a workflow whose source tree is a blob, unless it is already registered identically.

        Return its name. A `shared` registration belongs to whichever member currently polls the repository, and this
        call transfers it to the local peer.
        """
        submit = self.submitter.attach_provenance(submit, provenance)
        submit = await self.submitter.resolve_called_workflows(submit, find_shared)
        plan = _validate_registration(submit)
        name = name or self._choose_name(plan.name, submit.git)
        schedules = tuple(dict.fromkeys(pair for trigger in plan.triggers for pair in trigger.schedules))
        if len(name) > NAME_CHARS_MAX or any(len(cron) > CRON_CHARS_MAX for cron, _ in schedules):
            raise UserError(
                f"the name is limited to {NAME_CHARS_MAX} characters, and each schedule to {CRON_CHARS_MAX}",
                "use --name",
            )
        blob = self._blobs.put(encode_registration(self.submitter.build_registration(submit, shared=shared)))
        op = Register(name, blob, source, plan.events, schedules, missed, overlap, shared)
        existing = self._node.coterie.registrations.get(name)
        if existing is not None and (listener := self._read_stored_listener(existing)):
            _require_same_project(name, submit.git, listener.git)
        if shared and existing is not None and existing.op.shared and WORKFLOW_RUN in existing.op.events:
            # A run may have ended before this takeover or commit, without anyone having seen that yet.
            op = replace(op, listening_since_ms=existing.listening_since_ms)
        if existing is None or existing.op != op or (shared and existing.header.author != self._node.me):
            if not shared:  # no other member would register it again if this machine failed
                await self._copy_blobs(get_referenced_blobs(op))
            await self._node.register(op)
        return name

    def _choose_name(self, name: str, git: RunMetadata) -> str:
        """Return a workflow's own name, unless it would replace a workflow of another repository."""
        registrations, qualified = self._node.coterie.registrations, qualify_name(name, git)
        if qualified in registrations:
            return qualified
        listener = self._read_stored_listener(registrations[name]) if name in registrations else None
        return qualified if listener and are_unrelated(git, listener.git) else name

    def read_polled_metadata(self, name: str) -> RunMetadata:
        """Return the metadata with which a poller registered a workflow. It is empty unless this machine stores it."""
        coterie = self._node.coterie
        registration = coterie.registrations.get(name)
        if registration is None or not coterie.repositories.is_poller(registration.header.author):
            return RunMetadata()
        listener = self._read_stored_listener(registration)
        return listener.git if listener and listener.git.is_packed_by_poller else RunMetadata()

    def list_files(self) -> list[RegisteredFile]:
        """Return the workflows that were registered by hand from a repository, as far as this machine stores them."""
        coterie = self._node.coterie
        listeners = ((item, self._read_stored_listener(item)) for item in coterie.registrations.values())
        return list_registered_files(((item, found) for item, found in listeners if found), coterie.repositories)

    def is_stored(self, registration: Registration) -> bool:
        """Return whether a workflow's listener can be read without asking another member."""
        return self._listeners.is_cached(registration.op.workflow) or self._blobs.has(registration.op.workflow)

    def _read_stored_listener(self, registration: Registration) -> Listener | None:
        """Return None if the workflow has not arrived yet or is unreadable, which is reported when it has to start."""
        try:
            return self._listeners.read(registration.op.workflow) if self.is_stored(registration) else None
        except (UserError, BadMessage):
            return None

    async def unregister(self, name: str) -> None:
        """Unregister a workflow. Raise NotFound if it is not registered."""
        existing = self.get_registration(name).op
        await self._node.register(Unregister(existing.name, shared=existing.shared))

    async def unregister_stale(self, prefix: str, names: Collection[str], *, shared: bool = False) -> None:
        """Unregister the workflows whose names start with `prefix` and are not in `names`.

        Workflows that another member registered are left unchanged, unless they are `shared`.
        """
        node = self._node
        for name, existing in tuple(node.coterie.registrations.items()):
            may_change = shared or node.local.may_change((existing.header.author,))
            if name.startswith(prefix) and name not in names and may_change and existing.op.shared == shared:
                await self._node.register(Unregister(name, shared))

    async def fetch_inputs(self, name: str) -> InputsView:
        """Return a registered workflow's inputs, with the registered values as defaults. May raise NotFound."""
        workflow = await self.fetch_workflow(self.get_registration(name))
        file, _, _ = read_workflow(workflow.file, workflow.text, workflow.files)
        return InputsView(
            name,
            tuple(_build_input_view(input_name, spec, workflow.inputs) for input_name, spec in file.inputs.items()),
        )

    def get_registration(self, name: str) -> Registration:
        """Return the workflow with this name, or the only one with this short name."""
        registrations = self._node.coterie.registrations
        matches = [name] if name in registrations else [key for key in registrations if matches_path(name, key)]
        if len(matches) > 1:
            raise NotFound(f"{len(matches)} workflows match {name!r}", f"use one of: {format_truncated_list(matches)}")
        if not matches:
            raise NotFound(f"the workflow {name!r} is not registered", "see: coterie workflow registered")
        return registrations[matches[0]]

    async def fetch_workflow(self, registration: Registration) -> RegisteredWorkflow:
        """Read a registered workflow, fetching its blob if necessary. May raise UserError or BadMessage."""
        cid, author = registration.op.workflow, registration.header.author
        try:
            await self._blob_fetcher.require((cid,), (author,), member=author)
        except QuotaExceeded as error:  # callers skip a workflow that is unavailable, and serve the others
            raise TryLater("this machine has no room for the registered workflow", error.hint) from None
        return read_registration(self._blobs, cid)

    async def fetch_listener(self, registration: Registration) -> Listener:
        """Return the listener of a registered workflow. May raise UserError or BadMessage.

        Of other members, only a poller can say that it is a repository's workflow, and so which file a dispatch runs.
        """
        if not self._listeners.is_cached(registration.op.workflow):
            await self.fetch_workflow(registration)
            await trio.lowlevel.checkpoint()  # Parsing takes 0.5 ms per workflow, and there may be a thousand.
        listener = self._listeners.read(registration.op.workflow)
        node, author = self._node, registration.header.author
        is_vouched = author == node.me or node.coterie.repositories.is_poller(author)
        return listener if is_vouched else replace(listener, git=listener.git.without_fetch())


def _require_same_project(name: str, git: RunMetadata, registered: RunMetadata) -> None:
    """Raise UserError if a workflow would replace the command of another project, or the other way around.

    Workflows share their names. Between two commands, the voters have already decided.
    """
    project = parse_project_untrusted(git.project)
    owner = parse_project_untrusted(registered.project)
    if project and owner and bool(git.project_id) != bool(registered.project_id) and not owner.is_same(project):
        raise UserError(
            f"the name {name} belongs to a schedule of the project {owner.label}",
            f"choose another --name, or first run: coterie unregister {shlex.quote(name)}",
        )


def _validate_registration(request: SubmitRequest) -> Plan:
    """Check that a workflow can start automatically, and return its plan. May raise InvalidWorkflow or UserError."""
    plan = plan_workflow(request.file, request.text, event=None, files=request.files, require_inputs=False)
    if set(plan.events) == {CALL}:
        raise UserError(
            f"{request.file} runs only when another workflow calls it", "register the calling workflow instead"
        )
    if request.inputs:
        resolve_inputs(plan.inputs, request.inputs)
    return plan


def _build_input_view(name: str, spec: InputSpec, registered_inputs: Mapping[str, str]) -> InputView:
    default = registered_inputs.get(name, spec.default)
    return InputView(name, spec.type, spec.required, default, spec.options, spec.description)


def _build_schedule_view(cron: str, zone: str) -> ScheduleView:
    at_ms = find_next_time(cron, zone, unix_ms())
    return ScheduleView(cron, zone or "UTC", None if at_ms is None else format_rfc3339(at_ms))
