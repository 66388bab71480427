"""Decides which events the clock accepts, and so who may write events at all.

That depends only on an event and its ancestors. An author's first event is called its entry. An entry must be the
genesis or contain a `join`. The certificate of the `join` must be signed by an admin, and the entry that made the
signer an admin must be a parent of the new entry.
"""

from collections.abc import Sequence
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.event_graph import EventGraph
from coterie_protocols.clock.genesis_and_join import check_join_untrusted
from coterie_protocols.clock.ops import Genesis, Join
from coterie_protocols.errors import BadMessage

LAMPORT_GAP_MAX: Final = 2**20
"""The maximum amount by which an event's Lamport time may exceed the greatest known Lamport time.

The limit applies if the event's parents may have been pruned. It prevents a peer from exhausting the range of Lamport
times.
"""


def validate_event(graph: EventGraph, event: Event) -> None:
    """Raise BadMessage if the event can never be part of the coterie. Its predecessors must be known or pruned."""
    header = event.header
    if header.coterie is None:
        if event.cid != graph.coterie or not (event.ops and isinstance(event.ops[0], Genesis)):
            raise BadMessage("the genesis belongs to another coterie")
        return
    if header.coterie != graph.coterie:
        raise BadMessage("the event belongs to another coterie")
    predecessors = [graph.header(cid) for cid in header.parents]
    if header.prev is None:
        _validate_entry(graph, event)
    else:
        prev = graph.header(header.prev)
        if prev is not None and (prev.author != header.author or prev.seq + 1 != header.seq):
            raise BadMessage("event: prev is not the author's previous event")
        predecessors.append(prev)
    _validate_lamport(graph, header, [predecessor.lamport for predecessor in predecessors if predecessor is not None])


def can_accept_without_parents(graph: EventGraph, event: Event) -> bool:
    """Return whether an event may be accepted on the assumption that its missing parents were pruned.

    Its author's previous event must be known or below the horizon. An entry must have the issuer's entry as a
    parent, because entries are never pruned.
    """
    header = event.header
    if header.lamport > graph.greatest_lamport + LAMPORT_GAP_MAX:
        return False
    if header.prev is None:
        return _has_issuer_entry_as_parent(graph, event)
    return graph.horizon.covers_seq(header.author, header.seq - 1) or graph.has_event(header.prev)


def _validate_lamport(graph: EventGraph, header: Header, parent_lamports: Sequence[int]) -> None:
    """Raise BadMessage if the event's Lamport time is invalid.

    Once peers may prune, a peer that lacks a parent cannot check the exact value. Peers that have the parent must
    accept the same events, so all peers check only an upper bound.
    """
    if (
        header.lamport > graph.greatest_lamport + LAMPORT_GAP_MAX
        if graph.checkpoint_lamport
        else header.lamport != 1 + max(parent_lamports)
    ):
        raise BadMessage("event: lamport is inconsistent with its parents")


def _validate_entry(graph: EventGraph, event: Event) -> None:
    join = event.ops[0] if event.ops else None
    if not isinstance(join, Join):
        raise BadMessage("the author's first event does not start with a join")
    check_join_untrusted(join, graph.coterie, event.header.author, event.header.time_ms)
    if not _has_issuer_entry_as_parent(graph, event):
        raise BadMessage("join: no parent of the event makes the certificate's issuer an admin")


def _has_issuer_entry_as_parent(graph: EventGraph, event: Event) -> bool:
    """Return whether one of the parents of an entry is the entry that made the certificate's issuer an admin."""
    join = event.ops[0] if event.ops else None
    entries = graph.entries.get(join.certificate.issuer, {}) if isinstance(join, Join) else {}
    return any(entries.get(parent, False) for parent in event.header.parents)
