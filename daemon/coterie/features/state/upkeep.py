"""Gives each save on this machine a second copy, and frees those that two other machines have replaced.

Every holder looks after its own saves. It drops one only for newer ones, so two holders never rely on each other.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.cluster.repair.repairer import AWAY_S_MAX, ROUND_INTERVAL_S
from coterie.cluster.retention.feature_stores import Verification
from coterie.features.state.exchange import SLOTS_MAX, Answer, StateClient
from coterie.features.state.retention import StateRetention
from coterie.features.state.saves import INVALID, Save, rank_save
from coterie.features.state.verification import VERIFIED_S_MAX, Replacer
from coterie.node.ports.network import Unreachable
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN, PeerId

INTERVAL_S: Final = 10.0

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Check:
    """What was found about a save whose run had ended: another `holder`, or the `receivers` that declined it."""

    expires_at: float
    holder: PeerId | None
    receivers: frozenset[PeerId]


def _describe(save: Save) -> str:
    return f"the state of {save.slot.task} in run {save.slot.run[:RUN_CHARS_SHOWN]}"


class StateUpkeep:
    """Implements `FeatureStore`."""

    def __init__(self, client: StateClient, retention: StateRetention) -> None:
        self._client = client
        self._node = client.node
        self._store = client.store
        self._retention = retention
        self._checks: dict[Save, _Check] = {}
        self._replacer = Replacer(self._store.dropped, self._is_missed, self._fetch_again, _describe)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            try:
                await self._retention.free(0, dry_run=False)
                await self._repair(self._list_due(), trio.current_time() - VERIFIED_S_MAX)
                await self._replacer.replace_due()
            except UserError as error:
                log.warning("cannot free the state of jobs", reason=error.message, remedy=error.hint)

    async def list_single(self) -> list[int]:
        return [save.size for save in await self._find_single(list(self._store.saves.values()))]

    async def hand_over(self) -> list[int]:
        since = trio.current_time()
        await self._repair(list(self._store.saves.values()), since)
        return [save.size for save in await self._find_single(list(self._store.saves.values()), since)]

    async def verify(self) -> Verification:
        saves = list(self._store.saves.values())
        return Verification(len(saves), await self._replacer.verify(saves, self._store.verify))

    def _is_missed(self, save: Save) -> bool:
        is_superseded = rank_save(self._node, self._store.saves.get(save.slot)) > rank_save(self._node, save)
        return not is_superseded and self._retention.would_keep(save)

    async def _fetch_again(self, save: Save) -> None:
        problem = "no reachable machine has a copy"
        for member, answer in (await self._client.survey([save.slot])).items():
            if rank_save(self._node, answer.get(save.slot)) >= rank_save(self._node, save):
                try:
                    await self._client.fetch(member, save.slot)
                    return
                except Unreachable as error:
                    problem = f"cannot fetch it from {self._node.members.get_name(member)}: {error}"
        raise UserError(problem, "without a copy, the job's next attempt starts over")

    async def free(self, target_bytes: int, *, dry_run: bool) -> list[int]:
        return await self._retention.free(target_bytes, dry_run=dry_run)

    def _list_due(self) -> list[Save]:
        saves = self._store.saves
        self._checks = {
            save: check for save, check in self._checks.items() if save.slot in saves and self._is_current(check)
        }
        return [save for save in saves.values() if save not in self._checks and not self._store.is_in_use(save.slot)]

    def _is_current(self, check: _Check) -> bool:
        if trio.current_time() >= check.expires_at:
            return False
        if check.holder is None:
            return check.receivers.issuperset(self._client.list_receivers())
        return check.holder in self._node.members

    async def _repair(self, saves: Sequence[Save], since: float) -> None:
        for save, outdated in (await self._find_single(saves, since)).items():
            try:
                copy = await self._client.copy(save, outdated)
                if copy.holder is None:  # a new copy counts only after the next survey has verified it
                    self._record_check(save, None)
            except UserError as error:
                log.info("cannot copy a save", run=save.slot.run, task=save.slot.task, reason=error.message)

    async def _find_single(self, saves: Sequence[Save], since: float | None = None) -> dict[Save, list[PeerId]]:
        """Free what is no longer needed. Return the saves that need a copy, with the members that have older ones."""
        needed: list[Save] = []
        for save in saves:
            if self._retention.is_obsolete(save):
                await self._store.remove(save)
            elif rank_save(self._node, save) != INVALID:
                needed.append(save)
        single: dict[Save, list[PeerId]] = {}
        for start in range(0, len(needed), SLOTS_MAX):
            batch = needed[start : start + SLOTS_MAX]
            answers = await self._client.survey([save.slot for save in batch], since)
            is_temporary = self._node.members.is_temporary
            staying = {
                member: answer for member, answer in answers.items() if not (answer.is_leaving or is_temporary(member))
            }
            for save in batch:
                if not await self._compare(save, staying):
                    single[save] = [member for member, answer in staying.items() if answer.get(save.slot)]
        return single

    async def _compare(self, save: Save, answers: Mapping[PeerId, Answer]) -> bool:
        """Return whether another member has a save or a newer one, and free it if two have a newer one."""
        own = rank_save(self._node, save)
        ranks = {member: rank_save(self._node, answer.get(save.slot)) for member, answer in answers.items()}
        newer = [member for member, rank in ranks.items() if rank > own]
        equal = [member for member, rank in ranks.items() if rank == own]
        if len(newer) > 1:
            await self._store.remove(save)
        elif newer:
            self._record_check(save, None)
        elif equal:
            self._record_check(save, equal[0])
        return bool(newer or equal)

    def _record_check(self, save: Save, holder: PeerId | None) -> None:
        run = self._node.runs.get(save.slot.run)
        if run is not None and self._node.runs.has_ended(run) and not self._retention.is_obsolete(save):
            expires_at = trio.current_time() + (AWAY_S_MAX if holder else ROUND_INTERVAL_S)
            self._checks[save] = _Check(expires_at, holder, frozenset(self._client.list_receivers()))
