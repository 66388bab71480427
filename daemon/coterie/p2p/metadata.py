"""A program's metadata about workflows, tasks and peers, stored as entries of its local clock."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from coterie.p2p.clock import MerkleClock, MerkleClockNode

ABOUT: Final = "about"
"""Entry key that lists the IDs to which the entry's other fields apply."""


class MetadataStore:
    """Metadata fields per ID. The latest value of each field wins."""

    def __init__(self, clock: MerkleClock) -> None:
        self.name = clock.peer_id
        self._clock = clock
        self._nodes: list[MerkleClockNode] = []
        self._nodes_read = 0
        self._fields_by_id: dict[str, dict[str, Any]] = {}

    def record(self, *ids: str, **fields: Any) -> None:
        """Set the same fields on one or more IDs."""
        changed_ids = [id for id in ids if {**self.get_fields(id), **fields} != self.get_fields(id)]
        if changed_ids:
            self._clock.append({ABOUT: changed_ids, **fields})

    def get_fields(self, id: str) -> Mapping[str, Any]:
        """Return the fields of an ID, or an empty mapping."""
        return self.get_all().get(id, {})

    def get_all(self) -> Mapping[str, Mapping[str, Any]]:
        """Return the fields of all IDs."""
        nodes = self._clock.nodes
        if nodes is not self._nodes:  # The ledger was reloaded.
            self._nodes, self._nodes_read, self._fields_by_id = nodes, 0, {}
        for node in nodes[self._nodes_read :]:
            if isinstance(node.data, dict) and isinstance(node.data.get(ABOUT), list):
                for id in node.data[ABOUT]:
                    self._fields_by_id.setdefault(id, {}).update(node.data)
        self._nodes_read = len(nodes)
        return self._fields_by_id


class PeerNames:
    """The names of the coterie's members and of peers added by the program.

    `members` returns the member names, or None if no daemon is available.
    """

    def __init__(self, memory: MetadataStore, members: Callable[[], list[str] | None]) -> None:
        self._metadata = memory
        self._members = members

    def names(self) -> list[str]:
        """Return all names, this peer's first."""
        added = [name for name, fields in self._metadata.get_all().items() if fields.get("peer")]
        return list(dict.fromkeys([self._metadata.name, *(self._members() or ()), *added]))

    def add(self, name: str) -> str:
        """Record a name. Return instructions for making the machine a member, or an empty string if it is one."""
        members = self._members()
        self._metadata.record(name, peer=True)
        if name == self._metadata.name or name in (members or ()):
            return ""
        setup = "`coterie init && coterie up` and " if members is None else ""
        instructions = f"run {setup}`coterie invite` on this machine, then `coterie join TOKEN` on {name}"
        return f"{name} is not a member yet and will not receive work: {instructions}"

    def remove(self, name: str) -> bool:
        """Remove an added name. Return False for unknown names and for members, which remain listed."""
        was_added = bool(self._metadata.get_fields(name).get("peer"))
        if was_added:
            self._metadata.record(name, peer=False)
        return was_added and name not in self.names()
