"""Keeps two copies of the versions that records name, frees the others, and ends turns and states that were left."""

from dataclasses import dataclass
from functools import partial
from itertools import filterfalse
from typing import Final

import structlog
import trio

from coterie.cluster.retention.eviction import DAY_MS, ClockJumpDetector
from coterie.cluster.retention.feature_stores import Verification
from coterie.features.state.named.client import NamedClient
from coterie.features.state.named.keeper import ask_voters
from coterie.features.state.named.lineage import Lineage
from coterie.features.state.named.record import Record, Revision, Version
from coterie.features.state.named.store import Entry
from coterie.features.state.named.survey import Survey, format_arguments
from coterie.features.state.upkeep import INTERVAL_S
from coterie.features.state.verification import VERIFIED_S_MAX, Replacer
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.authority.ref_scopes import is_pull_request_scope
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
        self._replacer = Replacer(client.store.dropped, self._is_kept, self._fetch_again, self._describe)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            await self._maintain_all(trio.current_time() - VERIFIED_S_MAX)
            await self._replacer.replace_due()

    async def _maintain_all(self, since: float) -> None:
        addresses = self._client.store.list_addresses()
        self._checked = {address: self._checked[address] for address in self._checked.keys() & addresses}
        for address in addresses:
            for step in (self._close_abandoned, partial(self._repair, since=since)):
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
        if not is_pull_request_scope(ref):
            change = self._node.transitions.get_current_head(repository.cursor_topic, ref)
            if change is None or change.cursors.get(ref):
                return False
            used_ms = max(used_ms, change.position)
        if now.wall_ms - used_ms <= DELETED_REF_DAYS * DAY_MS:
            return False
        # A former default branch keeps its state until the new one has continued it.
        return Lineage(self._register, base.address).find_origin() != base.address

    async def _repair(self, base: Revision, since: float) -> None:
        await self._client.store.free_replaced(base)
        now = _Circumstances(base.position, frozenset(self._client.list_online()), trio.current_time() // RECHECK_S)
        if self._checked.get(base.address) == now:
            return
        survey = await self._client.survey(base, since=since)
        preferred = [member for member, answer in survey.answers.items() if answer.roots]
        single = self._select_single(survey)
        for version in single:
            await self._client.copy(base, version, preferred)
        if not single:  # a new copy counts only after the next survey has verified it
            await self._client.store.verify(base.address, since)
            self._checked[base.address] = now

    def _select_single(self, survey: Survey) -> list[Version]:
        """Return the versions that this machine has, and no other one that stays."""
        me = self._node.me
        staying = {member for member, answer in survey.answers.items() if member != me and not answer.is_leaving}
        staying = set(filterfalse(self._node.members.is_temporary, staying))
        own = (version for version in survey.base.record.versions if me in survey.list_holders(version))
        return [version for version in own if staying.isdisjoint(survey.list_holders(version))]

    async def list_single(self, since: float | None = None) -> list[int]:
        sizes: list[int] = []
        for address in self._client.store.list_addresses():
            survey = await self._client.survey(self._register.read(address), since=since)
            sizes += (version.size for version in self._select_single(survey))
        return sizes

    async def hand_over(self) -> list[int]:
        self._checked.clear()
        since = trio.current_time()
        await self._maintain_all(since)
        return await self.list_single(since)

    async def verify(self) -> Verification:
        store = self._client.store
        addresses = store.list_addresses()
        entries = [entry for address in addresses for entry in store.list_entries(address)]
        problems = await self._replacer.verify(entries, lambda entry, since: store.verify(entry.address, since))
        return Verification(len(addresses), problems + await self._list_lost())

    async def _list_lost(self) -> list[str]:
        """Describe the states whose current version no member has. A file that was unreadable leaves no other trace."""
        problems: list[str] = []
        for base in self._register.list_readable():
            current = base.record.current
            if current is None or self._client.store.has(base.address, current):
                continue
            survey = await self._client.survey(base)
            is_conclusive = set(self._node.members) <= set(survey.answers) and self._register.read(base.address) == base
            if is_conclusive and (problem := survey.find_problem()):
                problems.append(f"the state {format_arguments(self._node, base.address)} is unavailable: {problem}")
        return problems

    def _is_kept(self, entry: Entry) -> bool:
        return self._register.read(entry.address).record.keeps(entry.version)

    async def _fetch_again(self, entry: Entry) -> None:
        await self._client.fetch(await self._client.survey(self._register.read(entry.address)), entry.version)

    def _describe(self, entry: Entry) -> str:
        return f"version {entry.version.number} of the state {format_arguments(self._node, entry.address)}"

    async def free(self, target_bytes: int, *, dry_run: bool) -> list[int]:
        """Free nothing. Only `coterie state remove` deletes a named state."""
        return []
