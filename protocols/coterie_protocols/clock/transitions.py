"""Transitions: the changes of a repository that pollers observe, and the references that runs make to them.

A *subject* is one ref, pull request or release. Each transition of a subject names the one before it, so the
transitions form a tree, of which the voters confirm one branch. See SPEC.md section 15.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.submission import ForgeOrder, TransitionRef
from coterie_protocols.encoding import Value, encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.names import MS_MAX, PeerId

TRANSITIONS_PER_OP_MAX: Final = 64
TRANSITIONS_BYTES_MAX: Final = 20 * 1024
"""The size at which a list of transitions is full. An event has room for the list and for a note with its cursors."""
CURSORS_MAX: Final = 32
AWAITED_MAX: Final = 8
HASH_CHARS: Final = 24
SYNCED_KEY: Final = "synced"
"""The key of the Lamport time at which cursors were last saved without a transition. Older runs belong to earlier
events.
"""


def parse_synced(cursors: Mapping[str, str]) -> int:
    """Return the value of SYNCED_KEY, or 0 if it is missing or malformed."""
    text = cursors.get(SYNCED_KEY, "")
    return int(text) if text.isdecimal() else 0


def derive_chain_id(topic: str, subject: str) -> str:
    """Return the short name of a subject's transitions. `topic` is that of the repository's cursors."""
    return _hash([topic, subject])


@dataclass(frozen=True, slots=True)
class Transition:
    """The change of a subject to the state `cursors`. `parent` is empty for the first one.

    `position` increases along a branch. A transition without cursors stands for a single trigger, such as one time of
    a schedule, and is pruned with its run.
    """

    topic: str
    subject: str
    parent: str
    id: str
    position: int
    cursors: Mapping[str, str]

    @property
    def ref(self) -> TransitionRef:
        return TransitionRef(derive_chain_id(self.topic, self.subject), self.parent, self.id)

    def is_current(self, notes: Mapping[str, str]) -> bool:
        """Return False if a poller has moved or reset the cursors in `notes` without transitions since."""
        return self.cursors.get(SYNCED_KEY) == str(parse_synced(notes))


def build_transition(
    topic: str, subject: str, parent: Transition | None, cursors: Mapping[str, str], author: PeerId, wall_ms: int
) -> Transition:
    """Return a transition whose ID differs from that of any other observation of the same change."""
    parent_id, position = (parent.id, max(wall_ms, parent.position + 1)) if parent else ("", max(wall_ms, 1))
    id_ = _hash([topic, subject, parent_id, position, dict(cursors), author])
    return Transition(topic, subject, parent_id, id_, min(position, MS_MAX), cursors)


@dataclass(frozen=True, slots=True)
class Observe:
    """A poller's statement that it has seen these transitions, and has submitted all of their runs."""

    transitions: tuple[Transition, ...]


def measure_transition(transition: Transition) -> int:
    """Return the encoded size of a transition in bytes."""
    return len(encode(transitions_to_value((transition,))))


def transitions_to_value(transitions: tuple[Transition, ...]) -> list[Value]:
    """Return the wire representation of transitions."""
    return [
        {
            "topic": item.topic,
            "subject": item.subject,
            "parent": item.parent,
            "id": item.id,
            "position": item.position,
            "cursors": dict(item.cursors),
        }
        for item in transitions
    ]


def parse_transitions_untrusted(fields: Fields) -> tuple[Transition, ...]:
    """Parse the field `transitions`. Raise BadMessage if it is malformed."""
    return fields.items("transitions", TRANSITIONS_PER_OP_MAX, _parse_transition)


def _parse_transition(value: object) -> Transition:
    fields = Fields(value, "transition")
    transition = Transition(
        topic=fields.text("topic"),
        subject=fields.text("subject"),
        parent=fields.text("parent", HASH_CHARS),
        id=fields.text("id", HASH_CHARS),
        position=fields.integer("position", 1, MS_MAX),
        cursors=fields.string_map("cursors", CURSORS_MAX, 256),
    )
    if not transition.id or measure_transition(transition) > TRANSITIONS_BYTES_MAX:
        raise BadMessage("transition: the ID is empty, or the cursors are too large")
    return transition


def forge_order_to_value(order: ForgeOrder) -> dict[str, Value]:
    """Return the wire representation of a run's `forge` field."""
    awaited: list[Value] = [ref._asdict() for ref in order.awaited]
    return {"chain": order.chain, "position": order.position, "awaited": awaited, "alone": order.lacks_quorum}


def parse_forge_order_untrusted(value: object) -> ForgeOrder | None:
    """Parse the `forge` field of a run. Return None if it is absent or malformed, because older peers ignore it."""
    try:
        fields = Fields(value, "forge")
        return ForgeOrder(
            fields.text("chain", HASH_CHARS),
            fields.integer("position", 0, MS_MAX),
            fields.items("awaited", AWAITED_MAX, _parse_ref),
            fields.flag("alone"),
        )
    except BadMessage:
        return None


def _parse_ref(value: object) -> TransitionRef:
    fields = Fields(value, "awaited transition")
    return TransitionRef(*(fields.text(name, HASH_CHARS) for name in TransitionRef._fields))


def _hash(value: Value) -> str:
    return hashlib.sha256(encode(value)).hexdigest()[:HASH_CHARS]
