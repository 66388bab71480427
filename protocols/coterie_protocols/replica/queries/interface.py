"""Everything that can be asked of a replica, without any way to change it."""

from typing import Protocol

from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.capacity import CapacityQueries
from coterie_protocols.replica.queries.coterie import CoterieQueries
from coterie_protocols.replica.queries.finality import FinalityQueries
from coterie_protocols.replica.queries.local import LocalQueries
from coterie_protocols.replica.queries.log import LogQueries
from coterie_protocols.replica.queries.members import MemberQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.queries.transitions import TransitionQueries


class ReplicaQueries(Protocol):
    """The read-only part of `Replica`. `me` is the ID of the local peer."""

    me: PeerId
    runs: RunQueries
    members: MemberQueries
    coterie: CoterieQueries
    transitions: TransitionQueries
    finality: FinalityQueries
    capacity: CapacityQueries
    local: LocalQueries
    log: LogQueries
