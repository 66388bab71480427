"""`MerkleClock(peer_id)`: a signed, hash-chained log of arbitrary data."""

import hashlib
import json
from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from coterie.p2p.ledger import Ledger, compute_text_cid, list_payload_cids
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Genesis, Join, Submit, TaskSpec
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.errors import BadMessage

DATA: Final = "data"
"""Event name of a submission that is never executed and only stores a clock entry, with the data as its plan."""

_LAMPORT_OFFSET: Final = 2
"""Lamport time of a peer's join event. Subtracting it gives the peer's first entry a logical clock of 1."""

_SERIALIZED_FORMS: Final = ({"peer_id", "events"}, {"node_id", "vector"})
"""The keys that identify a complete clock and a summary."""


@dataclass(slots=True)
class MerkleClockNode:
    """A clock entry.

    `timestamp` is in Unix seconds, `hash` is the hash of the signed event, and `parent_hash` is None for the first
    entry.
    """

    timestamp: float
    peer_id: str
    data: Any
    parent_hash: str | None
    hash: str
    logical_clock: int

    def to_dict(self) -> dict[str, Any]:
        """Return a JSON-serializable dict."""
        return asdict(self)


class MerkleClock:
    """A mergeable, verifiable history that several named peers can append to."""

    def __init__(self, peer_id: str = "local", *, node_id: str | None = None, ledger: Ledger | None = None) -> None:
        self.peer_id = peer_id if node_id is None else node_id
        self.ledger = ledger or Ledger(str(self.peer_id))
        self._core = self.ledger.clock
        self._nodes: list[MerkleClockNode] = []
        self._by_hash: dict[str, MerkleClockNode] = {}
        self._events_read = 0
        self._is_intact = True

    @property
    def node_id(self) -> str:
        """Alias of `peer_id`."""
        return self.peer_id

    @property
    def nodes(self) -> list[MerkleClockNode]:
        """All entries, parents first."""
        with self.ledger.lock():
            if self._core is not self.ledger.clock:  # The ledger was reloaded.
                self._core, self._nodes, self._by_hash, self._events_read = self.ledger.clock, [], {}, 0
            events = self._core.events
            for event in events[self._events_read :]:
                if _is_entry(event):
                    node = self._build_node(event)
                    self._nodes.append(node)
                    self._by_hash[node.hash] = node
            self._events_read = len(events)
        return self._nodes

    @property
    def logical_clock(self) -> int:
        """The length of the longest chain; 0 for an empty clock."""
        return max((node.logical_clock for node in self.nodes), default=0)

    @property
    def head_hash(self) -> str | None:
        """The hash of the newest entry."""
        head = self.get_head()
        return None if head is None else head.hash

    @property
    def merkle_root(self) -> str | None:
        """The hash of all entries, which is equal for equal clocks; None for an empty clock."""
        return self.get_hash() if self.nodes else None

    @property
    def vector(self) -> dict[str, int]:
        """The number of entries per peer."""
        return {self.peer_id: 0, **Counter(node.peer_id for node in self.nodes)}

    def append(self, data: Any = None) -> MerkleClockNode:
        """Append an entry on top of all current heads. Data that is not JSON-serializable is stored as a string."""
        text = to_canonical_json(data)
        task = TaskSpec(DATA, DATA, (), ())
        entry = Submit("", DATA, compute_text_cid(text), None, {}, 0.0, "job", "normal", 0, (task,))
        with self.ledger.lock():
            self.ledger.write(entry, texts=[text])
            return self.nodes[-1]

    tick = append

    def get_head(self) -> MerkleClockNode | None:
        """Return the newest entry, or None if the clock is empty."""
        return max(self.nodes, key=lambda node: (node.logical_clock, node.hash), default=None)

    def get_hash(self) -> str:
        """Return the hash of all entries, which is equal for equal clocks."""
        return hashlib.sha256("".join(sorted(node.hash for node in self.nodes)).encode()).hexdigest()

    def merge(self, other: "MerkleClock") -> int:
        """Add the missing entries from `other` and return how many were added."""
        previous_count = len(self.nodes)
        self.ledger.merge(other.ledger)
        return len(self.nodes) - previous_count

    update = merge

    def compare(self, other: "MerkleClock") -> int:
        """Return -1 if `other` is strictly ahead, 1 if this clock is strictly ahead, and 0 otherwise."""
        local_hashes, other_hashes = ({node.hash for node in clock.nodes} for clock in (self, other))
        return (local_hashes > other_hashes) - (local_hashes < other_hashes)

    def verify_chain(self) -> bool:
        """Return whether the signature, hash, parents and data of every entry are intact."""
        nodes = list(self.nodes)
        try:
            self.ledger.clock.verify()
        except BadMessage:
            return False
        expected_nodes = [self._build_node(event) for event in self.ledger.clock.events if _is_entry(event)]
        return (
            self._is_intact and nodes == expected_nodes and all(map(self._has_valid_payloads, self.ledger.clock.events))
        )

    def to_dict(self) -> dict[str, Any]:
        """Return a JSON-serializable dict.

        `events` holds the hex-encoded signed events, and `texts` any other payloads that they reference.
        """
        events = self.ledger.clock.events
        payload_cids = {cid for event in events if not _is_data(event) for cid in list_payload_cids(event)}
        return {
            "peer_id": self.peer_id,
            "node_id": self.peer_id,
            "logical_clock": self.logical_clock,
            "head_hash": self.head_hash,
            "merkle_root": self.merkle_root,
            "vector": self.vector,
            "nodes": [node.to_dict() for node in self.nodes],
            "events": [event.data.hex() for event in events],
            "texts": {cid: self.ledger.get_payload(cid) for cid in payload_cids},
        }

    @classmethod
    def from_dict(cls, value: Mapping[str, Any]) -> "MerkleClock":
        """Restore a clock from the output of `to_dict`. Use `verify_chain` to detect tampering.

        The summary in a scheduler's status is accepted too. It contains no entries, so the clock is empty. Raise
        ValueError for any other value.
        """
        if not isinstance(value, Mapping) or not any(keys <= value.keys() for keys in _SERIALIZED_FORMS):
            raise ValueError("not a clock: expected the output of `to_dict`, or the `merkle_clock` of a status")
        clock = cls(value["peer_id"] if "peer_id" in value else value["node_id"])
        if "events" not in value:
            clock._is_intact = not (value.get("merkle_root") or value.get("nodes"))
            return clock
        texts = {Cid(cid): str(text) for cid, text in value.get("texts", {}).items()}
        try:
            events = [decode_event_untrusted(bytes.fromhex(text)) for text in value["events"]]
            data = [to_canonical_json(node["data"]) for node in value["nodes"]]
            clock.ledger.ingest(events, {**texts, **{compute_text_cid(text): text for text in data}})
        except (BadMessage, ValueError):
            clock._is_intact = False
        return clock

    def _build_node(self, event: Event) -> MerkleClockNode:
        header = event.header
        parents = [self._by_hash[name] for cid in header.parents if (name := _to_hex_digest(cid)) in self._by_hash]
        newest = max(parents, key=lambda node: (node.logical_clock, node.hash), default=None)
        return MerkleClockNode(
            timestamp=header.time_ms / 1000,
            peer_id=self.ledger.get_peer_name(header.author),
            data=self._extract_data(event),
            parent_hash=None if newest is None else newest.hash,
            hash=_to_hex_digest(event.cid),
            logical_clock=header.lamport - _LAMPORT_OFFSET,
        )

    def _extract_data(self, event: Event) -> Any:
        """Return the data of an appended entry, or the serialized op of any other event."""
        if not _is_data(event):
            return op_to_value(event.ops[0])
        text = self.ledger.get_payload(list_payload_cids(event)[0])
        return json.loads(text) if text else None

    def _has_valid_payloads(self, event: Event) -> bool:
        texts = {cid: self.ledger.get_payload(cid) for cid in list_payload_cids(event)}
        return all(compute_text_cid(text) == cid for cid, text in texts.items())


def to_canonical_json(data: object) -> str:
    """Serialize data as canonical JSON.

    Unsupported values become strings, and characters that UTF-8 cannot encode become `?`.
    """
    try:
        plain = json.loads(json.dumps(data, default=str))
    except (TypeError, ValueError):
        plain = str(data)
    return to_encodable_str(json.dumps(plain, sort_keys=True, ensure_ascii=False))


def to_encodable_str(value: object) -> str:
    """Convert a value to a string, replacing characters that UTF-8 cannot encode."""
    return str(value).encode(errors="replace").decode()


def _is_entry(event: Event) -> bool:
    return not isinstance(event.ops[0], Genesis | Join)


def _is_data(event: Event) -> bool:
    return isinstance(event.ops[0], Submit) and event.ops[0].event == DATA


def _to_hex_digest(cid: Cid) -> str:
    return get_event_digest(cid).hex()
