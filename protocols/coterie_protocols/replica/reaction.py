"""The output of a replica for one stimulus, which its components accumulate."""

from dataclasses import dataclass, field

from coterie_protocols.clock.event import NO_VERIFIED_SIGNATURES, Event, VerifiedSignatures
from coterie_protocols.clock.ops import Op
from coterie_protocols.effects import Effect
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.state import Touched
from coterie_protocols.stimuli import Instant


@dataclass(slots=True)
class Reaction:
    """The effects in order, and the `ops` that have not been written yet.

    `received` holds the new remote events, `joined` the authors of new entries, and `touched` the tasks that new events
    affect.
    """

    now: Instant
    idle: bool = False
    """Whether no other stimuli are queued."""
    signed: VerifiedSignatures = NO_VERIFIED_SIGNATURES
    """The events whose signatures have already been verified."""
    effects: list[Effect] = field(default_factory=list[Effect])
    ops: list[Op] = field(default_factory=list[Op])
    received: list[Event] = field(default_factory=list[Event])
    joined: list[PeerId] = field(default_factory=list[PeerId])
    touched: set[Touched] = field(default_factory=set[Touched])
