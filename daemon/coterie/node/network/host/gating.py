"""The access table that maps each protocol to the trust level it requires.

Only protocols in the table can be registered. A peer without access is told that the protocol is not supported. Each
protocol also enforces its own limits.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Final

from coterie.node.network.settings import ANYONE, NetworkSettings
from coterie_protocols.identity import PeerId


class Trust(IntEnum):
    """The trust levels, lowest first."""

    UNTRUSTED = 0
    NEIGHBOR = 1
    """A non-member that this peer chose to connect to, such as a DHT node or a relay."""
    MEMBER = 2


TrustLookup = Callable[[PeerId], Trust]

_BITSWAP: Final = "/ipfs/bitswap/1.2.0"
_RELAY: Final = "/libp2p/circuit/relay/0.2.0/hop"

REQUIRED_TRUST: Final[Mapping[str, Trust]] = {
    # A joining peer presents its invitation and is then admitted or disconnected (`frames`). Its announcements are
    # accepted on the existing stream once it is a member (`gossip`).
    "/coterie/frames/1": Trust.UNTRUSTED,
    "/meshsub/1.1.0": Trust.UNTRUSTED,
    "/meshsub/1.0.0": Trust.UNTRUSTED,
    # Reveals nothing to peers that do not know the coterie.
    "/coterie/acquaintance/1": Trust.UNTRUSTED,
    "/coterie/fetch/1": Trust.MEMBER,
    "/coterie/fetch/2": Trust.MEMBER,
    "/coterie/stream/1": Trust.MEMBER,
    # Expected of every libp2p node.
    "/ipfs/id/1.0.0": Trust.UNTRUSTED,
    "/ipfs/ping/1.0.0": Trust.UNTRUSTED,
    # Blobs are served only to members and `blob_readers`, which may include anyone.
    _BITSWAP: Trust.UNTRUSTED,
    # Joining peers must be able to reach members through this relay. Inbound circuits are accepted only from relays
    # that this peer chose.
    _RELAY: Trust.UNTRUSTED,
    "/libp2p/circuit/relay/0.2.0/stop": Trust.NEIGHBOR,
    "/libp2p/dcutr": Trust.MEMBER,
    "/libp2p/autonat/1.0.0": Trust.MEMBER,
}

UNADVERTISED: Final = frozenset(
    protocol for protocol in REQUIRED_TRUST if protocol.startswith(("/coterie/", "/meshsub/"))
)
"""Protocols that non-members may negotiate but that identify does not list for them."""


def require_listed(protocol: str) -> None:
    """Raise KeyError if `protocol` is not in the access table."""
    if protocol not in REQUIRED_TRUST:
        raise KeyError(f"{protocol} has no entry in coterie.node.network.host.gating.REQUIRED_TRUST")


def is_allowed(protocol: str, trust: Trust) -> bool:
    return protocol in REQUIRED_TRUST and trust >= REQUIRED_TRUST[protocol]


def is_advertised(protocol: str, peer: PeerId, trust: Trust, settings: NetworkSettings) -> bool:
    """Return whether identify lists `protocol` for `peer`.

    Peers act on the list immediately, so the list includes only the services that `peer` is allowed to use.
    """
    if trust is Trust.MEMBER:
        return protocol in REQUIRED_TRUST
    if protocol == _RELAY:
        return settings.relay_for == "anyone"
    if protocol == _BITSWAP:
        return not settings.blob_readers.isdisjoint((ANYONE, peer))
    return is_allowed(protocol, trust) and protocol not in UNADVERTISED
