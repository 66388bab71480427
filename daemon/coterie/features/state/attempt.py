"""Finds the save from which an attempt starts, and gives each of its own saves to a second machine."""

from collections.abc import Callable, Mapping
from itertools import filterfalse
from typing import Final, NamedTuple

import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.state.database import DamagedState
from coterie.features.state.exchange import Answer, Copy, StateClient
from coterie.features.state.keeper import NEW_STATE, UNCHANGED, Outcome, TakeSnapshot, Unpack
from coterie.features.state.saves import INVALID, Rank, Save, Slot, list_claims, list_lineage, rank_save
from coterie.features.state.snapshots import Snapshot
from coterie.features.state.store import Superseded
from coterie.formats.humanize import format_names
from coterie.node.ports.network import Unreachable
from coterie.system.stop_times import JOB_STOP_S_MAX
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import Saved
from coterie_protocols.names import RUN_CHARS_SHOWN, Cid, PeerId

HOLDERS_WAIT_S_MAX: Final = 30.0
"""How long an attempt waits for the members that may have a newer save than it can get."""
SURVEY_INTERVAL_S: Final = 2.0
_GONE_HINT: Final = "If a machine is permanently lost, run: coterie peer remove NAME"


class _Offer(NamedTuple):
    save: Save
    holder: PeerId
    order: tuple[int, Rank]
    """The position of its run in the lineage, and its rank. The greatest is the newest."""


class AttemptKeeper:
    """Implements `Keeper` in a daemon."""

    def __init__(
        self, client: StateClient, sign: Callable[[bytes], bytes], slot: Slot, claim: Cid, trace: JobTrace
    ) -> None:
        self._client = client
        self._node = client.node
        self._store = client.store
        self._sign = sign
        self._slot = slot
        self._claim = claim
        self._trace = trace
        self._lineage = list_lineage(client.node, slot)
        self._number = 0
        self._current: Save | None = None
        """The save that was last restored or written."""
        self._holders: set[PeerId] = set()
        """The other members that have that save if it `_is_copied`, and otherwise an earlier one."""
        self._is_copied = False
        self._reported: Save | None = None
        self._has_recorded_progress = False

    async def restore(self, unpack: Unpack, write: Callable[[str], None]) -> Outcome:
        if not self._list_earlier_claims():
            return NEW_STATE
        await self._wait_for_cancelled_attempts(write)
        deadline = trio.current_time() + HOLDERS_WAIT_S_MAX
        awaited: list[PeerId] = []
        while True:
            answers = await self._client.survey(self._lineage)
            offers = self._list_offers(answers)
            doubtful = self._list_doubtful(answers, offers)
            if doubtful and doubtful != awaited:
                awaited = doubtful
                write(
                    f"Waiting for {self._format_members(awaited)}, which may have the job's newest save. {_GONE_HINT}"
                )
            if len(doubtful) > 1 and not answers and not offers and self.has_saved():
                # This machine is probably cut off. If it started anew, its attempt would win when it returns.
                deadline = trio.current_time() + HOLDERS_WAIT_S_MAX
            is_last_try = trio.current_time() >= deadline
            if is_last_try or not doubtful:
                for offer in offers:
                    is_newest = offer.order == offers[0].order
                    if (is_newest or is_last_try) and await self._try_restore(offer, offers, unpack):
                        return self._describe_restore(doubtful if is_newest else [offers[0].holder])
            if is_last_try or not (offers or doubtful):
                return self._describe_restore(doubtful or [offer.holder for offer in offers[:1]])
            await trio.sleep(SURVEY_INTERVAL_S)

    async def _wait_for_cancelled_attempts(self, write: Callable[[str], None]) -> None:
        """A rerun can start while the job that it continues is still stopping, and has yet to make its last save."""
        if not any(map(self._is_stopping, self._lineage[1:])):
            return
        write("Waiting for the cancelled job to stop and save its state.")
        with trio.move_on_after(JOB_STOP_S_MAX), self._node.changes.watch() as changes:
            while any(map(self._is_stopping, self._lineage[1:])):
                await anext(changes)

    def _is_stopping(self, slot: Slot) -> bool:
        run = self._node.runs.get(slot.run)
        if run is None or slot.task not in run.specs:
            return False
        state = self._node.runs.get_task_state(run, slot.task)
        if state.phase != "claimed" or state.claim is None:
            return False
        return state.claim.author == self._node.me or self._node.members.is_online(state.claim.author)

    def _list_earlier_claims(self) -> list[tuple[Cid, PeerId]]:
        """Return the other claims of the lineage with their authors, oldest first."""
        claims = (claim for slot in reversed(self._lineage) for claim in list_claims(self._node, slot))
        return [(claim.cid, claim.author) for claim in claims if claim.cid != self._claim]

    def _list_offers(self, answers: Mapping[PeerId, Answer]) -> list[_Offer]:
        """Return the acceptable saves, newest first. Among equal ones, this machine's is the first."""
        offers: list[_Offer] = []
        for position, slot in enumerate(reversed(self._lineage)):
            saves = {self._node.me: self._store.saves.get(slot)}
            saves |= {member: answer.get(slot) for member, answer in answers.items()}
            for member, save in saves.items():
                if save is not None and self._is_acceptable(save):
                    offers.append(_Offer(save, member, (position, rank_save(self._node, save))))
        return sorted(offers, key=lambda offer: offer.order, reverse=True)

    def _is_acceptable(self, save: Save) -> bool:
        """A tainted run starts no privileged job, so only its jobs can take over the taint of a save."""
        return rank_save(self._node, save) != INVALID and (not save.is_tainted or self._trace.is_run_tainted())

    def _list_doubtful(self, answers: Mapping[PeerId, Answer], offers: list[_Offer]) -> list[PeerId]:
        """Return the members that are worth waiting for. An acknowledged save is on two, so one alone is not."""
        previous = self._list_earlier_claims()[-1:]
        if any((offer.save.claim, offer.holder) in previous for offer in offers):
            return []
        members = self._node.members
        workers = set(filterfalse(members.has_vanished, members.find_with_role("work", "admin")))
        silent = [member for member in self._client.list_members() if member in workers and member not in answers]
        may_have_only_copy = not offers and self.has_saved()
        return silent if len(silent) > 1 or may_have_only_copy else []

    def has_saved(self) -> bool:
        runs = filter(None, (self._node.runs.get(slot.run) for slot in self._lineage))
        return any(self._node.runs.has_saved_state(run, self._slot.task) for run in runs)

    async def _try_restore(self, offer: _Offer, offers: list[_Offer], unpack: Unpack) -> bool:
        slot = offer.save.slot
        try:
            async with self._store.open(slot) as database:
                if offer.holder != self._node.me:
                    await self._client.fetch(offer.holder, slot)
                save = self._store.saves.get(slot)  # its attempt may still be running, and have saved again
                if save is None or not self._is_acceptable(save):
                    return False
                await unpack(save.snapshot, database)
        except (Unreachable, DamagedState, Superseded):
            return False  # if no other copy works, the outcome names this holder
        if save.is_tainted:
            self._trace.inherit_taint()
        self._current = save
        self._holders = {other.holder for other in offers if other.save == save} - {self._node.me}
        self._is_copied = bool(self._holders)
        return True

    def _format_members(self, members: list[PeerId]) -> str:
        return format_names(sorted(map(self._node.members.get_name, members)))

    def _describe_restore(self, missed: list[PeerId]) -> Outcome:
        names = self._format_members(missed)
        warning = f"A newer save may be on {names}, but could not be fetched." if missed else ""
        save = self._current
        if save is None:
            if missed:
                warning = f"The job starts over. A save may be on {names}, but could not be fetched."
            elif self.has_saved():
                warning = "Earlier saves have expired, are lost, or were made with other results of the job's needs."
            return Outcome("The job starts without saved state.", warning, is_new=False)
        origin = f"save {save.number}"
        for claim in list_claims(self._node, save.slot):
            if claim.cid == save.claim:
                origin += f" of attempt {claim.op.attempt} on {self._node.members.get_name(claim.author)}"
        if save.slot != self._slot:
            origin += f" in run {save.slot.run[:RUN_CHARS_SHOWN]}"
        return Outcome(f"State restored: {origin}, from {format_rfc3339(save.time_ms)} ({save.snapshot}).", warning)

    async def save(self, take: TakeSnapshot) -> Outcome:
        self._require_claim()
        async with self._store.open(self._slot) as database:
            save = await self._store_locally(await take(database))
            if self._is_copied and any(map(self._node.members.is_online, self._holders)):
                return UNCHANGED
            copy = await self._client.copy(save, self._holders)
        if self._number and not self._has_recorded_progress:
            await self._node.record_save(Saved(self._slot.run, self._slot.task, self._claim, has_state=True))
            self._has_recorded_progress = True
        if copy.holder is not None:
            self._holders = {copy.holder}
            self._is_copied = True
        return self._describe_save(save, copy)

    @property
    def is_copied(self) -> bool:
        """Whether another machine has taken the last save."""
        return self._is_copied

    def _require_claim(self) -> None:
        run = self._node.runs.get(self._slot.run)
        claim = None if run is None else self._node.runs.get_task_state(run, self._slot.task).claim
        if claim is None or claim.cid != self._claim:
            raise Superseded

    async def _store_locally(self, snapshot: Snapshot) -> Save:
        current = self._current
        if current is not None and current.snapshot == snapshot and self._store.saves.get(current.slot) == current:
            return current
        save = Save(
            slot=self._slot,
            claim=self._claim,
            number=self._number + 1,
            root=snapshot.root,
            files=snapshot.files,
            size=snapshot.size,
            time_ms=self._node.now().wall_ms,
            is_tainted=self._trace.is_tainted,
            signature="",
        ).signed_with(self._sign)
        await self._store.add(save)
        self._number = save.number
        self._current = save
        self._is_copied = False
        return save

    def _describe_save(self, save: Save, copy: Copy) -> Outcome:
        is_new = copy.holder is not None or save != self._reported
        self._reported = save
        return Outcome(
            f"State saved: save {save.number} ({save.snapshot}), {copy.describe(self._node)}.", is_new=is_new
        )
