"""The versions of named states on this machine.

A version is stored before a record names it. It therefore carries the position of the record that its sender knew, and
is freed only once this machine knows a later record, and that one does not name it.
"""

from collections import defaultdict
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio
from pydantic import TypeAdapter

from coterie.features.state.database import StateDatabase, StoredSave
from coterie.features.state.files import StateFiles
from coterie.features.state.named.record import Revision, Version
from coterie.features.state.saves import hash_json
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.named_state.addresses import Address

NAMED_STATE_DIR: Final = "named-state"
WITNESSED: Final = "witnessed"


@dataclass(frozen=True, slots=True)
class Entry:
    """`source` is the root of a version that the record names, the sender of another one, or WITNESSED."""

    address: Address
    position: int
    source: str
    version: Version

    @property
    def key(self) -> str:
        return f"{self.position} {self.source} {self.address.ref}"


_ENTRY: Final = TypeAdapter(Entry)


def _name_file(address: Address) -> str:
    """The branches of a repository share a file, and thus their blocks."""
    return f"{hash_json([address.topic, address.name])[:32]}.db"


class NamedStore:
    def __init__(self, data_dir: Path, me: PeerId, quotas: DiskQuotas) -> None:
        self._me = me
        self._entries = defaultdict[str, dict[str, Entry]](dict)  # by file and key
        self.files = StateFiles(data_dir / NAMED_STATE_DIR, quotas, self._list_saves, self._drop)
        self.dropped: list[Entry] = []
        """The entries that were found damaged."""
        for entry in self.files.read_records(_ENTRY):
            self._entries[_name_file(entry.address)][entry.key] = entry

    def _list_saves(self, name: str) -> list[StoredSave]:
        entries = self._entries.get(name, {}).values()
        return [StoredSave(entry.key, bytes.fromhex(entry.version.root), _ENTRY.dump_json(entry)) for entry in entries]

    def _forget(self, name: str, key: str) -> Entry:
        entry = self._entries[name].pop(key)
        if not self._entries[name]:
            del self._entries[name]
        return entry

    def _drop(self, name: str, key: str) -> None:
        self.dropped.append(self._forget(name, key))

    def list_addresses(self) -> list[Address]:
        return sorted({entry.address for entries in self._entries.values() for entry in entries.values()})

    def list_entries(self, address: Address) -> list[Entry]:
        return [entry for entry in self._entries.get(_name_file(address), {}).values() if entry.address == address]

    def has(self, address: Address, version: Version) -> bool:
        return any(entry.version.root == version.root for entry in self.list_entries(address))

    def open(self, address: Address) -> AbstractAsyncContextManager[StateDatabase]:
        return self.files.open(_name_file(address), self._find_account(address))

    async def verify(self, address: Address, since: float) -> None:
        await self.files.verify(_name_file(address), self._find_account(address), since)

    async def drop_if_damaged(self, address: Address, version: Version) -> None:
        await self.files.drop_damaged(_name_file(address), self._find_account(address), version.root)

    def _find_account(self, address: Address) -> PeerId | None:
        owner = address.private_owner
        return None if owner == self._me else owner

    async def offer(self, base: Revision, version: Version, sender: PeerId) -> None:
        """Store a version whose blocks are in its open database, in place of the sender's previous offer."""
        source = version.root if base.record.keeps(version) else sender
        await self.add(Entry(base.address, base.position, source, version))

    async def add(self, entry: Entry) -> None:
        name = _name_file(entry.address)
        file = self.files.in_use[name]
        async with file.lock:
            root = bytes.fromhex(entry.version.root)
            await trio.to_thread.run_sync(file.database.replace_save, entry.key, root, _ENTRY.dump_json(entry))
            self._entries[name][entry.key] = entry

    async def free_replaced(self, revision: Revision) -> None:
        """Of the entries from before a record, keep one for each version that it names. May raise UserError."""
        if not self._list_replaced(revision):
            return
        name = _name_file(revision.address)
        async with self.open(revision.address) as database, self.files.in_use[name].lock:
            for entry in self._list_replaced(revision):
                self._forget(name, entry.key)
                await trio.to_thread.run_sync(database.remove_save, entry.key)

    def _list_replaced(self, revision: Revision) -> list[Entry]:
        earlier = [entry for entry in self.list_entries(revision.address) if entry.position < revision.position]
        kept = {entry.version.root: entry for entry in earlier if revision.record.keeps(entry.version)}
        return [entry for entry in earlier if entry not in kept.values()]
