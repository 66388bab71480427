"""A program's metadata about workflows, tasks and peers, stored as entries of its local clock."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from coterie.p2p.clock import MerkleClock, MerkleClockNode

ABOUT: Final = "about"
"""Entry key that lists the IDs to which the entry's other fields apply."""


class Memory:
    """Metadata fields per ID. The latest value of each field wins."""

    def __init__(self, clock: MerkleClock) -> None:
        self.name = clock.peer_id
        self._clock = clock
        self._nodes: list[MerkleClockNode] = []
        self._read = 0
        self._words: dict[str, dict[str, Any]] = {}

    def say(self, *ids: str, **fields: Any) -> None:
        """Set the same fields on one or more IDs."""
        changed_ids = [id for id in ids if {**self.of(id), **fields} != self.of(id)]
        if changed_ids:
            self._clock.append({ABOUT: changed_ids, **fields})

    def of(self, id: str) -> Mapping[str, Any]:
        """Return the fields of an ID, or an empty mapping."""
        return self.all().get(id, {})

    def all(self) -> Mapping[str, Mapping[str, Any]]:
        """Return the fields of all IDs."""
        nodes = self._clock.nodes
        if nodes is not self._nodes:  # The ledger was reloaded.
            self._nodes, self._read, self._words = nodes, 0, {}
        for node in nodes[self._read :]:
            if isinstance(node.data, dict) and isinstance(node.data.get(ABOUT), list):
                for id in node.data[ABOUT]:
                    self._words.setdefault(id, {}).update(node.data)
        self._read = len(nodes)
        return self._words


class PeerNames:
    """The names of the coterie's members and of peers added by the program.

    `members` returns the member names, or None if no daemon is available.
    """

    def __init__(self, memory: Memory, members: Callable[[], list[str] | None]) -> None:
        self._memory = memory
        self._members = members

    def names(self) -> list[str]:
        """Return all names, this peer's first."""
        added = [name for name, fields in self._memory.all().items() if fields.get("peer")]
        return list(dict.fromkeys([self._memory.name, *(self._members() or ()), *added]))

    def add(self, name: str) -> str:
        """Record a name. Return instructions for making the machine a member, or an empty string if it is one."""
        members = self._members()
        self._memory.say(name, peer=True)
        if name == self._memory.name or name in (members or ()):
            return ""
        setup = "`coterie init && coterie up` and " if members is None else ""
        instructions = f"run {setup}`coterie invite` on this machine, then `coterie join TOKEN` on {name}"
        return f"{name} is not a member yet and will not receive work: {instructions}"

    def remove(self, name: str) -> bool:
        """Remove an added name. Return False for unknown names and for members, which remain listed."""
        was_added = bool(self._memory.of(name).get("peer"))
        if was_added:
            self._memory.say(name, peer=False)
        return was_added and name not in self.names()
