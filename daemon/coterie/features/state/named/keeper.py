"""A job's use of a named state: as its writer for one turn, or as a reader."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.state.database import StateDatabase
from coterie.features.state.keeper import UNCHANGED, Outcome, TakeSnapshot, TurnLost, Unpack
from coterie.features.state.named.client import AnsweredCopy, NamedClient
from coterie.features.state.named.lineage import Lineage
from coterie.features.state.named.owners import NameTaken, choose_workflow_owner, locate_owner, require_owner
from coterie.features.state.named.record import Basis, Record, Revision, Version, Writer
from coterie.features.state.named.survey import Unavailable, format_arguments
from coterie.features.state.snapshots import Snapshot
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import Saved
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN, PeerId, RunId
from coterie_protocols.scheduling.named_state.access import Access
from coterie_protocols.scheduling.named_state.addresses import Address
from coterie_protocols.workflow.run_metadata import RunMetadata

RETRY_INTERVAL_S: Final = 2.0
DECISION_S_MAX: Final = 20.0
"""How long a job waits for the voters before it reports that. Only its timeout ends its first and its final wait."""
TAINTED: Final = "its run has reused the results of another ref"

T = TypeVar("T")
Write = Callable[[str], None]


async def _persist(attempt: Callable[[], Awaitable[T]], name: str, write: Write) -> T:
    """Repeat an attempt while the state is unavailable, and log each new reason."""
    reported = ""
    while True:
        try:
            return await attempt()
        except Unavailable as error:
            reason = error.describe()
        if reason != reported:
            write(f"Waiting for the state {name}: {reason}")
            reported = reason
        await trio.sleep(RETRY_INTERVAL_S)


async def ask_voters(client: NamedClient, request: Callable[[], Awaitable[T]]) -> T:
    """Limit the time of a request to the register. Raise Unavailable."""
    with trio.move_on_after(DECISION_S_MAX):
        return await request()
    raise Unavailable(client.register.find_obstacle() or "the voters have not answered yet")


async def read_settled(client: NamedClient, address: Address) -> Revision:
    """Raise Unavailable if this machine is cut off, because its record could then be of any age."""
    if obstacle := client.register.find_obstacle():
        raise Unavailable(obstacle)
    return await ask_voters(client, partial(client.register.settle, address))


def _describe_version(version: Version) -> str:
    origin = f"of run {version.run[:RUN_CHARS_SHOWN]}" if version.run else "as uploaded"
    return f"version {version.number} {origin}, from {format_rfc3339(version.time_ms)} ({version.snapshot})"


@dataclass(frozen=True, slots=True)
class Reader:
    """Implements `Keeper` for a job that starts from the first of the `sources` that exists, and saves nothing."""

    client: NamedClient
    name: str
    sources: tuple[Address, ...]
    restriction: str = ""

    async def restore(self, unpack: Unpack, write: Write) -> Outcome:
        if self.restriction:
            write(f"##[warning]The job does not save the state {self.name}, because {self.restriction}.")
        for source in self.sources:
            if version := await _persist(partial(self._read, source, unpack), self.name, write):
                origin = f" from {source.ref}" if source.ref else ""
                return Outcome(f"State {self.name} copied{origin}: {_describe_version(version)}.")
        if self.restriction and not self.sources:
            return Outcome(f"The job may not read the state {self.name}, and starts without it.", is_new=False)
        return Outcome(f"The state {self.name} is new.", is_new=False)

    async def _read(self, address: Address, unpack: Unpack) -> Version | None:
        survey = await self.client.survey(await read_settled(self.client, address))
        version = survey.find_newest()
        if version is not None:
            async with self.client.open_complete(survey, version) as database:
                await unpack(version.snapshot, database)
        return version

    async def save(self, take: TakeSnapshot) -> Outcome:
        return Outcome(f"The state was not saved, because {self.restriction}.", is_new=False)


class TurnKeeper:
    """Implements `NamedKeeper` in a daemon.

    A change of the record can take effect after its caller has given up. Each step therefore starts from the settled
    record, and not from what this object remembers.
    """

    def __init__(
        self,
        client: NamedClient,
        lineage: Lineage,
        access: Access,
        writer: Writer,
        task: str,
        trace: JobTrace,
        git: RunMetadata,
    ) -> None:
        self._git = git
        self._client = client
        self._register = client.register
        self._node = client.node
        self._lineage = lineage
        self._default_ms = 0
        self._access = access
        self._address = access.address
        self._writer = writer
        self._task = task
        self._trace = trace
        self._has_turn = False
        self._number = 0
        self._holders: list[PeerId] = []
        self._is_copied = True
        self._has_recorded_progress = False
        self.basis = Basis(0, (None,))

    def open_database(self) -> AbstractAsyncContextManager[StateDatabase]:
        return self._client.store.open(self._address)

    def is_unchanged_since(self, earlier: Basis) -> bool:
        """Return whether nobody has changed the state between an earlier writer's turn and the start of this one.

        A rollback makes a new version. A removal leaves none, so only the records tell it from a new state.
        """
        if self._register.was_removed_after(self._address, earlier.position):
            return False
        return self.basis.versions[0] in earlier.versions

    async def restore(self, unpack: Unpack, write: Write) -> Outcome:
        predecessor = self._lineage.find_predecessor()  # this turn makes its own state the origin
        record = await _persist(self._begin_turn, self._address.name, write)
        try:
            await _persist(self._settle_owner, self._address.name, write)
        except NameTaken as error:
            await self.end_turn()
            raise ActionFailed(error.describe()) from None
        if fork := self._register.describe_fork(self._address):
            write(f"##[warning]{fork}")
        if owner := self._address.private_owner:
            write(f"The state is private to {self._node.members.get_name(owner)}, which may only submit.")
        if record.current is None:
            # This follows the decision, which has brought all earlier ones about the default branch with it.
            return await Reader(self._client, self._address.name, self._lineage.list_seeds()).restore(unpack, write)
        if predecessor is not None:
            write(
                "##[warning]The new default branch already has a state, and continues it. To get the former one's, "
                f"run: coterie state download {format_arguments(self._node, predecessor)}"
            )
        async with self.open_database() as database:
            await unpack(record.current.snapshot, database)
        warning = ""
        if record.is_from_disk:
            warning = (
                "The machines that hold the state have restarted. A restart loses no save, but if they were "
                "restored from backups, the saves since then are missing."
            )
        summary = _describe_version(record.current) + self._describe_saver(record.current, record.saved_by)
        return Outcome(f"State {self._address.name} restored: {summary}.", warning)

    async def _settle_owner(self) -> None:
        """Raise NameTaken. The decision of this turn has brought all earlier ones about the name's owner with it."""
        while True:  # each further round follows the decision of another claim
            require_owner(self._register, self._address, self._git)
            owner = choose_workflow_owner(self._register, self._address, self._git, self._access.owner)
            if owner is None:
                return
            known = self._register.read(locate_owner(self._address))
            if await read_settled(self._client, known.address) == known:
                await ask_voters(self._client, partial(self._register.replace, known, owner))

    def _describe_saver(self, version: Version, saver: str) -> str:
        """Name the machine whose run or upload has made a version, unless it owns this run too."""
        if version.run and self._address.repository_id:
            return ""  # it does not matter which poller has submitted a repository's run
        run = self._node.runs.get(RunId(version.run))
        if not saver and run is not None:
            saver = self._node.runs.get_state_access(run, self._address.name).owner
        if saver in ("", self._access.owner):
            return ""
        return f", last saved by {self._node.members.get_name(PeerId(saver))}"

    async def _begin_turn(self) -> Record:
        while True:  # each round follows a decision
            base = await read_settled(self._client, self._address)
            record = base.record
            if record.writer == self._writer:
                self._has_turn = True
                self.basis = Basis(base.position, (record.current,))
                return record
            if not self._register.is_active(self._writer):
                raise TurnLost
            if record.writer is None:
                await self._request_turn(base)
            elif self._register.is_active(record.writer):
                raise Unavailable(f"{self._register.describe_writer(record.writer)} writes it")
            else:
                await ask_voters(self._client, partial(self._client.end_lost_turn, base))

    async def _request_turn(self, base: Revision) -> None:
        """Fetch the current version, and only then take the writer's turn.

        An admin cannot roll back while a job has the turn. A job that took it first, and then waited for a lost
        version, would block its own remedy.
        """
        if version := base.record.current:
            survey = await self._client.survey(base)
            await self._client.fetch(survey, version)
            self._holders = survey.list_holders(version)
        self._default_ms = self._lineage.compute_default_ms()
        creator = base.record.creator or self._access.owner
        record = self._attribute(replace(base.record.keep_upload(), writer=self._writer, creator=creator))
        await ask_voters(self._client, partial(self._register.replace, base, record))

    def _attribute(self, record: Record) -> Record:
        """Record who has saved the current version, and whether the default branch has it."""
        if record.current is None:
            return record  # if this job saves nothing, the next one must find the same origin
        if record.current.run == self._writer.run:
            record = replace(record, saved_by=self._access.owner)
        return record.with_default_ms(self._default_ms)

    async def _read_own_turn(self) -> Revision:
        base = await ask_voters(self._client, partial(self._register.settle, self._address))
        self._require_turn(base)
        return base

    def _require_quorum(self) -> None:
        if obstacle := self._register.find_obstacle():
            raise Unavailable(obstacle)

    def _require_turn(self, base: Revision) -> None:
        if base.record.writer != self._writer or not self._register.is_active(self._writer):
            raise TurnLost

    def _get_last_save(self, base: Revision) -> Version | None:
        return self._client.holder.describe(self._address, base.position).witnessed or base.record.current

    async def _store_locally(self, base: Revision, snapshot: Snapshot) -> Version:
        if self._trace.is_tainted:
            raise UserError(TAINTED, "set COTERIE_REUSE: false in the env of the workflow")
        version = self._get_last_save(base)
        if version is None or version.snapshot != snapshot or version.number < self._number:
            # A witness may have a save that was not acknowledged. Even unchanged files must supersede that one.
            self._number = 1 + max(self._number, version.number if version else 0)
            time_ms = self._node.now().wall_ms
            version = Version(self._number, snapshot.root, snapshot.files, snapshot.size, time_ms, self._writer.run)
        self.basis = self.basis.with_offer(version)
        await self._client.store.offer(base, version, self._node.me)
        return version

    async def save(self, take: TakeSnapshot) -> Outcome:
        if not self._has_turn:  # the final save has overtaken a periodic one
            return UNCHANGED
        async with self.open_database() as database:
            snapshot = await take(database)
            if not self._register.is_settled(self._address):
                self._require_quorum()  # a job that is stopping has no time to wait for a decision that cannot come
            base = await self._read_own_turn()
            version = await self._store_locally(base, snapshot)
            is_unchanged = version == self._get_last_save(base)
            if is_unchanged and self._is_copied:
                return UNCHANGED
            copy = await self._client.copy(base, version, self._holders, "witness")
            if is_unchanged and copy.holder is None:
                return UNCHANGED
            await self._acknowledge(base, version, copy)
        self.basis = replace(self.basis, versions=(version,))
        self._is_copied = copy.holder is not None
        if copy.holder is not None:
            self._holders = [copy.holder]
        if not self._has_recorded_progress:
            await self._node.record_save(Saved(self._writer.run, self._task, self._writer.claim, has_state=True))
            self._has_recorded_progress = True
        return self._describe_save(version, copy)

    async def _acknowledge(self, base: Revision, version: Version, copy: AnsweredCopy) -> None:
        holder = self._client.holder
        witnesses = {self._node.me: holder.boot_ms}
        if copy.holder is not None:
            witnesses[copy.holder] = copy.answer.boot_ms
        is_witnessed_elsewhere = copy.holder is None or copy.answer.witnessed == version
        if witnesses == base.record.witnesses and is_witnessed_elsewhere and await holder.witness(base, version):
            return
        self._require_quorum()
        record = self._attribute(replace(base.record, current=version, witnesses=witnesses))
        if not await ask_voters(self._client, partial(self._register.replace, base, record)):
            raise Unavailable("another machine is ending this job's turn")

    def _describe_save(self, version: Version, copy: AnsweredCopy) -> Outcome:
        summary = f"version {version.number} ({version.snapshot})"
        return Outcome(f"State {self._address.name} saved: {summary}, {copy.describe(self._node)}.")

    async def save_final(self, take: TakeSnapshot, write: Write) -> Outcome:
        async with self.open_database() as database:
            snapshot = await take(database)
            base = await _persist(partial(read_settled, self._client, self._address), self._address.name, write)
            self._require_turn(base)
            version = await self._store_locally(base, snapshot)
            copy = await self._client.copy(base, version, self._holders)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_slow_decision, write)
            has_ended = await self._register.replace(base, self._attribute(base.record.end_successful_turn(version)))
            nursery.cancel_scope.cancel()
        if not has_ended:
            raise TurnLost
        self._has_turn = False
        return self._describe_save(version, copy)

    async def _report_slow_decision(self, write: Write) -> None:
        await _persist(partial(ask_voters, self._client, trio.sleep_forever), self._address.name, write)

    async def end_turn(self) -> None:
        if not self._has_turn:
            return
        base = await self._read_own_turn()
        record = base.record.end_turn(self._get_last_save(base))
        if not await ask_voters(self._client, partial(self._register.replace, base, record)):
            raise TurnLost
        self._has_turn = False
