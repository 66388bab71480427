"""A coterie of an admin, a server and a laptop, whose harnesses run one after another."""

from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.ops import SERVER_ROLES
from protocols.builders import EventBuilder
from support.peer_harness import PeerHarness

SERVER, LAPTOP = 2, 3


def build_history() -> EventBuilder:
    history = EventBuilder()
    history.join(SERVER)
    history.join(LAPTOP)
    history.set_roles(1, SERVER, *SERVER_ROLES)
    return history


def continue_history(history: EventBuilder, member: PeerHarness) -> None:
    """Let the next harness start with the events that this one has."""
    history.events = [decode_event_untrusted(data) for data in member.read_stored_events()]
