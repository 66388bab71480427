"""Lists, reads and changes named states for this machine's user."""

import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial

import trio

from coterie.cluster.named_state_views import NamedStateView, StateVersionView
from coterie.features.state.database import StateDatabase
from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.holder import require_state_privilege
from coterie.features.state.named.keeper import ask_voters, read_settled
from coterie.features.state.named.lineage import Lineage
from coterie.features.state.named.record import Record, Revision, Version
from coterie.features.state.named.survey import Survey, Unavailable, format_arguments, name_repository
from coterie.features.state.named.tree_stream import TreeDecoder
from coterie.features.state.snapshots import Snapshot
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.names import STATE_NAME_PATTERN, STATE_NAME_RULE, PeerId, RunId
from coterie_protocols.scheduling.named_state.addresses import (
    PRIVATE_PREFIX,
    REPOSITORY_PREFIX,
    SUBMITTED_TOPIC,
    Address,
)
from coterie_protocols.scheduling.notes import DELIVERED_TOPIC

_LIST_HINT = "see: coterie state list"


@dataclass(frozen=True, slots=True)
class Selection:
    """A state as a user names it. By default, it is the one that this machine's submissions use."""

    name: str
    repository: str = ""
    ref: str = ""
    machine: str = ""


class NamedService:
    """The methods raise UserError."""

    def __init__(self, client: NamedClient) -> None:
        self._client = client
        self._node = client.node
        self._register = client.register
        self._changing = trio.Lock()
        """A holder keeps only one offer of this machine for each record."""

    def resolve(self, selection: Selection) -> Address:
        name = selection.name
        if not re.fullmatch(STATE_NAME_PATTERN, name):
            raise UserError(f"{name!r} is not a valid name for a state", STATE_NAME_RULE)
        if selection.repository and selection.machine:
            raise UserError("a repository's state belongs to no machine", "omit --machine")
        if selection.repository:
            return self._resolve_in_repository(selection)
        if selection.ref:
            raise UserError("only the state of a repository has a ref", "add --repository")
        members = self._node.members
        if selection.machine:
            peers = [
                peer for peer in (*members, *members.former) if selection.machine in (peer, members.get_name(peer))
            ]
            if len(peers) != 1:
                raise NotFound(f"{len(peers)} machines have the name {selection.machine!r}", "use the peer ID")
            return Address(PRIVATE_PREFIX + peers[0], name)
        me = self._node.me
        is_private = members.may(me, "submit") and not self._node.coterie.repositories.is_poller(me)
        return Address(PRIVATE_PREFIX + me if is_private else SUBMITTED_TOPIC, name)

    def _resolve_in_repository(self, selection: Selection) -> Address:
        repositories = self._node.coterie.repositories
        text = selection.repository.lower()
        found = [
            item
            for item in repositories
            if text in map(str.lower, (item.id, item.name, item.bound_name, item.full_name))
        ]
        found = found or [item for item in repositories.list_removed() if item.id == text]
        if len(found) != 1:
            hint = f"use an ID: {', '.join(item.id for item in found)}" if found else _LIST_HINT
            raise NotFound(f"{len(found)} repositories have the name {selection.repository!r}", hint)
        ref = selection.ref or found[0].default_branch
        if not ref:
            raise UserError("the repository's default branch is not known", "add --ref")
        ref = ref if ref.startswith("refs/") else f"refs/heads/{ref}"
        return Address(REPOSITORY_PREFIX + found[0].id, selection.name, ref)

    def _list_existing(self) -> list[Revision]:
        revisions = self._register.list_readable()
        return [item for item in revisions if item.record.current or self._register.is_active(item.record.writer)]

    async def describe_all(self) -> tuple[NamedStateView, ...]:
        return tuple([await self.describe(revision.address) for revision in self._list_existing()])

    async def describe(self, address: Address) -> NamedStateView:
        survey = await self._client.survey(self._register.read(address))
        get_name = self._node.members.get_name
        record = survey.base.record
        writer = record.writer if self._register.is_active(record.writer) else None
        return NamedStateView(
            name=address.name,
            repository=name_repository(self._node, address),
            ref=address.ref,
            machine=get_name(address.private_owner) if address.private_owner else "",
            creator=get_name(PeerId(record.creator)),
            versions=tuple(self._describe_version(survey, version) for version in survey.versions),
            writer=self._register.describe_writer(writer) if writer else "",
            problem=self._register.find_obstacle() or survey.find_problem(),
        )

    def _describe_version(self, survey: Survey, version: Version) -> StateVersionView:
        holders = tuple(sorted(map(self._node.members.get_name, survey.list_holders(version))))
        saved_at = format_rfc3339(version.time_ms)
        return StateVersionView(version.number, saved_at, version.run, version.files, version.size, holders)

    async def explain_waits(self, run_id: RunId) -> dict[str, str]:
        """Return why the running jobs of a run cannot get or save their states, by job."""
        run = self._node.runs.get(run_id)
        if run is None:
            raise NotFound(f"no run {run_id}", "see: coterie list")
        problems: dict[str, str] = {}
        for spec in list(run.specs.values()):
            if spec.state and self._node.runs.get_task_state(run, spec.id).phase == "claimed":
                view = await self.describe(self._node.runs.get_state_access(run, spec.state).address)
                if view.problem:
                    problems[spec.id] = f"the state {spec.state} is unavailable: {view.problem}"
        return problems

    async def fetch_all(self) -> dict[str, str]:
        """Make this machine a holder of all that the records name. Return why it is not, by state."""
        problems: dict[str, str] = {}
        for revision in self._list_existing():
            survey = await self._client.survey(revision)
            for version in revision.record.versions:
                try:
                    await self._client.fetch(survey, version)
                except UserError as error:
                    problems.setdefault(format_arguments(self._node, revision.address), error.message)
        return problems

    @asynccontextmanager
    async def open_version(self, address: Address, number: int | None) -> AsyncGenerator[tuple[StateDatabase, Version]]:
        """Yield a complete version, by default the newest. Only that needs a quorum."""
        require_state_privilege(self._node, self._node.me)
        if number is None and (obstacle := self._register.find_obstacle()):
            raise Unavailable(f"the newest version is not known: {obstacle}", f"name one with --version; {_LIST_HINT}")
        survey = await self._client.survey(self._register.read(address))
        if number is None:
            version = survey.find_newest()
        else:
            version = next((version for version in survey.versions if version.number == number), None)
        if version is None:
            subject = f"version {number} of the state" if survey.versions else "state"
            raise NotFound(f"there is no {subject} {format_arguments(self._node, address)}", _LIST_HINT)
        async with self._client.open_complete(survey, version) as database:
            yield database, version

    async def require_changeable(self, address: Address) -> Revision:
        members = self._node.members
        me = self._node.me
        members.require_no_hold()
        base = await read_settled(self._client, address)
        creator = base.record.creator
        if not members.may(me, "admin"):
            if address.repository_id:
                raise NotAllowed("only an admin can change the state of a repository", "run this on an admin's machine")
            is_own_space = members.may(me, "submit") and address == self.resolve(Selection(address.name))
            if not is_own_space or creator not in ("", me):
                hint = f"run this on an admin's machine, or on {members.get_name(PeerId(creator)) or 'its own'}"
                raise NotAllowed(f"only an admin or its creator can change the state {address.name}", hint)
        writer = base.record.writer
        if writer is not None and self._register.is_active(writer):
            problem = f"{self._register.describe_writer(writer)} writes the state {address.name}"
            raise TryLater(problem, f"wait for it, or run: coterie cancel {writer.run}")
        return base

    async def upload(
        self, address: Address, chunks: AsyncIterator[bytes], files: int, size: int, only_if_new: bool
    ) -> None:
        await self._client.store.verify(address, trio.current_time())  # an upload reuses the blocks that are stored
        async with self._changing, self._client.store.open(address) as database:
            base = await self.require_changeable(address)
            if only_if_new and base.record.current is not None:
                raise TryLater(f"the state {address.name} has just been created", "try again")
            decoder = TreeDecoder(database)
            async for chunk in chunks:
                await trio.to_thread.run_sync(decoder.feed, chunk)
            await self._make_current(base, Snapshot(decoder.finish(), files, size))

    async def roll_back(self, address: Address, number: int) -> None:
        async with self._changing:
            base = await self.require_changeable(address)
            async with self.open_version(address, number) as (_, version):
                await self._make_current(base, version.snapshot)

    async def remove(self, address: Address) -> None:
        base = await self.require_changeable(address)
        is_unused = base.record.with_default_ms(0) == Record(default_ms=0)
        undelivered = self._find_undelivered(address)
        if is_unused and not undelivered and Lineage(self._register, address).find_predecessor() is None:
            raise NotFound(f"there is no state {format_arguments(self._node, address)}", _LIST_HINT)
        await self._change(base, Record())
        # Only now can the results of a schedule expire without loss, because its next run repeats their items.
        await self._node.write_notes(DELIVERED_TOPIC, undelivered)

    def _find_undelivered(self, address: Address) -> dict[str, str]:
        """Return the notes that release the finished runs of the schedule whose record is this state."""
        runs = self._node.runs
        notes: dict[str, str] = {}
        for run in runs.all:
            if run.origin is None or not runs.awaits_delivery(run) or not runs.has_ended(run):
                continue
            if runs.get_state_access(run, run.origin.workflow).address == address:
                notes[run.id] = str(runs.get_ended_ms(run))
        return notes

    async def _make_current(self, base: Revision, snapshot: Snapshot) -> None:
        survey = await self._client.survey(base)
        number = 1 + max((version.number for version in survey.versions), default=0)
        version = Version(number, snapshot.root, snapshot.files, snapshot.size, self._node.now().wall_ms)
        await self._client.store.offer(base, version, self._node.me)
        await self._client.copy(base, version)
        creator = base.record.creator or base.address.private_owner or self._node.me
        record = base.record.keep_upload().end_successful_turn(version)
        await self._change(base, replace(record, creator=creator, saved_by=self._node.me))

    async def _change(self, base: Revision, record: Record) -> None:
        record = record.with_default_ms(Lineage(self._register, base.address).compute_default_ms())
        try:
            is_changed = await ask_voters(self._client, partial(self._register.replace, base, record))
        except Unavailable as error:
            raise TryLater(error.message, f"the change can still take effect; {_LIST_HINT}") from None
        if not is_changed:
            raise TryLater(f"the state {base.address.name} has changed meanwhile", "check it, and try again")
