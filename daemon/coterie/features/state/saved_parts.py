"""Saves a few byte strings as the state of a task that runs in the daemon, and has no directory."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.blocks import DATA_BYTES_MAX, Block, TreeBuilder, iter_items_untrusted
from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import Snapshot
from coterie_protocols.errors import BadMessage

PARTS_BYTES_MAX: Final = 512 * 1024**2
_ROOT_DATA: Final = b"coterie/parts/1"


@dataclass(frozen=True, slots=True)
class KeptParts:
    """Implements `SavedParts`. Each part is its own tree, so a save sends only what was appended to one."""

    keeper: AttemptKeeper

    async def restore(self, warn: Callable[[str], None]) -> list[bytes] | None:
        parts: list[bytes] | None = None

        async def unpack(snapshot: Snapshot, database: StateDatabase) -> None:
            nonlocal parts
            parts = await trio.to_thread.run_sync(_read_parts, snapshot, database)

        outcome = await self.keeper.restore(unpack, lambda _: None)
        if outcome.warning:
            warn(outcome.warning)
        return parts

    async def save(self, parts: Sequence[bytes]) -> bool:
        await self.keeper.save(lambda database: trio.to_thread.run_sync(_write_parts, parts, database))
        return self.keeper.is_copied


def _write_parts(parts: Sequence[bytes], database: StateDatabase) -> Snapshot:
    links: list[bytes] = []
    for part in parts:
        tree = TreeBuilder(database.put)
        for start in range(0, len(part), DATA_BYTES_MAX):
            tree.add(database.put(Block(part[start : start + DATA_BYTES_MAX])))
        links.append(tree.finish())
    return Snapshot(database.put(Block(_ROOT_DATA, tuple(links))).hex(), len(parts), sum(map(len, parts)))


def _read_parts(snapshot: Snapshot, database: StateDatabase) -> list[bytes]:
    root = database.get(bytes.fromhex(snapshot.root))
    if root.data != _ROOT_DATA:
        raise BadMessage("the save has another format")
    parts: list[bytes] = []
    size = 0
    for link in root.links:
        part = bytearray()
        for item in iter_items_untrusted(database.get, link):
            part += item.data
            size += len(item.data)
            if size > PARTS_BYTES_MAX:
                raise BadMessage("the save is too large")
        parts.append(bytes(part))
    return parts
