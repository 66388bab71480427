"""Keeps two copies of the versions that records name, frees the others, and ends turns and states that were left."""

from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
import trio

from coterie.cluster.retention.eviction import DAY_MS, ClockJumpDetector
from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.keeper import ask_voters
from coterie.features.state.named.record import Record, Revision, Version
from coterie.features.state.named.survey import Survey
from coterie.features.state.upkeep import INTERVAL_S
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.named_state.addresses import Address

RECHECK_S: Final = 600.0
"""How often copies are checked while neither the record nor the online machines change."""
DELETED_REF_DAYS: Final = 30

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Circumstances:
    position: int
    online: frozenset[PeerId]
    period: float


class NamedUpkeep:
    """Implements `FeatureStore`. Every holder looks after the states that it has."""

    def __init__(self, client: NamedClient) -> None:
        self._client = client
        self._node = client.node
        self._register = client.register
        self._checked: dict[Address, _Circumstances] = {}
        self._clock = ClockJumpDetector()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            await self._maintain_all()

    async def _maintain_all(self) -> None:
        addresses = self._client.store.list_addresses()
        self._checked = {address: self._checked[address] for address in self._checked.keys() & addresses}
        for address in addresses:
            for step in (self._close_abandoned, self._repair):
                try:
                    await step(self._register.read(address))
                except UserError as error:
                    log.debug("cannot maintain a named state", name=address.name, reason=error.message)

    async def _close_abandoned(self, base: Revision) -> None:
        register = self._register
        if register.is_active(base.record.writer) or register.find_obstacle() or not register.is_settled(base.address):
            return
        if not self._node.members.may_write_state(self._node.me, base.address.topic):
            return
        if base.record.writer is not None:  # its witnesses could be replaced before the next run asks them
            await ask_voters(self._client, partial(self._client.end_lost_turn, base))
        elif base.record.current is not None and self._has_expired(base):
            await ask_voters(self._client, partial(register.replace, base, Record()))

    def _has_expired(self, base: Revision) -> bool:
        """Return whether a state's ref is not a branch or a tag of its repository, and has not been used for long."""
        now = self._node.now()
        repository = self._node.coterie.repositories.get(base.address.repository_id)
        if repository is None or not self._clock.is_steady(now.wall_ms / 1000, now.monotonic):
            return False
        ref = base.address.ref
        used_ms = base.position
        if not ref.startswith("refs/pull/"):
            change = self._node.transitions.get_current_head(repository.cursor_topic, ref)
            if change is None or change.cursors.get(ref):
                return False
            used_ms = max(used_ms, change.position)
        return now.wall_ms - used_ms > DELETED_REF_DAYS * DAY_MS

    async def _repair(self, base: Revision) -> None:
        await self._client.store.free_replaced(base)
        now = _Circumstances(base.position, frozenset(self._client.list_online()), trio.current_time() // RECHECK_S)
        if self._checked.get(base.address) == now:
            return
        survey = await self._client.survey(base)
        preferred = [member for member, answer in survey.answers.items() if answer.roots]
        copies = [await self._client.copy(base, version, preferred) for version in self._select_single(survey)]
        if all(copy.holder for copy in copies):
            self._checked[base.address] = now

    def _select_single(self, survey: Survey) -> list[Version]:
        """Return the versions that this machine has, and no other one that stays."""
        me = self._node.me
        staying = {member for member, answer in survey.answers.items() if member != me and not answer.is_leaving}
        own = (version for version in survey.base.record.versions if me in survey.list_holders(version))
        return [version for version in own if staying.isdisjoint(survey.list_holders(version))]

    async def list_single(self) -> list[int]:
        sizes: list[int] = []
        for address in self._client.store.list_addresses():
            survey = await self._client.survey(self._register.read(address))
            sizes += (version.size for version in self._select_single(survey))
        return sizes

    async def hand_over(self) -> list[int]:
        self._checked.clear()
        await self._maintain_all()
        return await self.list_single()

    async def free(self, target_bytes: int, *, dry_run: bool) -> list[int]:
        """Free nothing. Only `coterie state remove` deletes a named state."""
        return []
