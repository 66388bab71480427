"""Network status: a frozen report dataclass for each component, and the counters.

`coterie network status` and the metrics are built from these. The fields are serialized as the control socket's JSON,
so they may be added but never renamed or removed. Durations are in seconds and peers are given by ID. Each component
registers with `Reporters` when it is created; a disabled component reports None.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, TypeVar

from coterie.node.network.own_addresses import OwnAddress
from coterie.node.ports.network import NetworkCounters

MappingProtocol = Literal["PCP", "NAT-PMP", "UPnP"]
NatType = Literal["unknown", "open", "cone", "symmetric"]
Reachable = Literal["unknown", "yes", "no"]
BootstrapState = Literal["idle", "running", "waiting"]

ReportT = TypeVar("ReportT")


@dataclass(frozen=True, slots=True)
class PublicIpReport:
    """The public IP addresses reported by external services. `reason` explains why none is known."""

    ipv4: str | None
    ipv6: str | None
    age_s: float | None
    reason: str


@dataclass(frozen=True, slots=True)
class MappingReport:
    """The port mapping on the gateway. If `external` (host:port) is absent, `reason` explains why.

    Both are empty while the request is in progress.
    """

    gateway: str | None
    protocol: MappingProtocol | None
    external: str | None
    ends_in_s: float | None
    reason: str


@dataclass(frozen=True, slots=True)
class NatReport:
    """Reachability and NAT type, as determined by other peers.

    `asked` is the number of peers that returned a dial-back result. `observed` lists the public addresses they saw.
    """

    reachable: Reachable
    nat: NatType
    asked: int
    observed: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RelayReport:
    """The `relays` on which this peer has a reservation, and the `peers` connected only through a relay.

    `serving` is the number of peers that use this one as a relay, or None if relaying is disabled. `reason` explains
    why no relay is in use.
    """

    relays: tuple[str, ...]
    peers: tuple[str, ...]
    serving: int | None
    reason: str = ""


@dataclass(frozen=True, slots=True)
class DhtReport:
    """The state of the DHT client. `provided_age_s` is the time since a provider record was last published."""

    mode: Literal["client"]
    peers: int
    provided_age_s: float | None
    found: int


@dataclass(frozen=True, slots=True)
class BootstrapReport:
    """The state of the peer search, the outcome of its last round and the time until the next one."""

    state: BootstrapState
    last: str
    last_age_s: float | None
    next_in_s: float | None


@dataclass(frozen=True, slots=True)
class PathReport:
    """The best connection to a member. A `limited` route leads through a `relay` that allows little data.

    `rtt_s` is None until it has been measured. The byte counts cover all connections since the member connected,
    including the traffic that it relays.
    """

    peer: str
    route: Literal["direct", "relayed", "limited"]
    relay: str | None
    is_proxied: bool
    rtt_s: float | None
    received_bytes: int
    sent_bytes: int


@dataclass(frozen=True, slots=True)
class DialReport:
    """An address, whether it is on a local network, and why its last dial failed. `error` is empty before the first."""

    address: str
    is_local: bool
    error: str = ""
    is_proxied: bool = False


@dataclass(frozen=True, slots=True)
class UnreachedReport:
    """A member that this peer dials without success."""

    peer: str
    dials: tuple[DialReport, ...]


@dataclass(frozen=True, slots=True)
class ConnectionsReport:
    """The connected members and the number of connected non-members (`strangers`).

    `other_keys` counts the connections that failed because of a private network key mismatch.
    """

    members: tuple[str, ...]
    strangers: int
    other_keys: int = 0
    paths: tuple[PathReport, ...] = ()
    unreached: tuple[UnreachedReport, ...] = ()


@dataclass(frozen=True, slots=True)
class NetworkReport:
    """A snapshot of all components' reports. `addresses` lists the advertised addresses, best first."""

    addresses: tuple[OwnAddress, ...]
    connections: ConnectionsReport
    public_ip: PublicIpReport | None
    mapping: MappingReport | None
    nat: NatReport | None
    relay: RelayReport | None
    dht: DhtReport | None
    bootstrap: BootstrapReport | None


@dataclass(slots=True)
class Reporters:
    """The report callbacks of the enabled components."""

    public_ip: Callable[[], PublicIpReport] | None = None
    mapping: Callable[[], MappingReport] | None = None
    nat: Callable[[], NatReport] | None = None
    relay: Callable[[], RelayReport] | None = None
    dht: Callable[[], DhtReport] | None = None
    bootstrap: Callable[[], BootstrapReport] | None = None

    def report(self, addresses: tuple[OwnAddress, ...], connections: ConnectionsReport) -> NetworkReport:
        """Collect the reports of all components."""
        return NetworkReport(
            addresses=addresses,
            connections=connections,
            public_ip=_collect(self.public_ip),
            mapping=_collect(self.mapping),
            nat=_collect(self.nat),
            relay=_collect(self.relay),
            dht=_collect(self.dht),
            bootstrap=_collect(self.bootstrap),
        )


def _collect(reporter: Callable[[], ReportT] | None) -> ReportT | None:
    return reporter() if reporter is not None else None


@dataclass(slots=True)
class LiveCounters:
    """The running totals behind `NetworkCounters`."""

    frames_in: int = 0
    frames_out: int = 0
    frame_bytes_in: int = 0
    frame_bytes_out: int = 0
    gossip_in: int = 0
    gossip_out: int = 0
    fetches_made: int = 0
    fetches_served: int = 0
    fetch_bytes_in: int = 0
    fetch_bytes_out: int = 0
    dials: int = 0
    dial_failures: int = 0
    dropped: Counter[str] = field(default_factory=Counter[str])
    bootstrap_attempts: Counter[tuple[str, str]] = field(default_factory=Counter[tuple[str, str]])

    def snapshot(self, connections: int, peers: int, remembered: int) -> NetworkCounters:
        """Return the current totals together with the three given gauges."""
        return NetworkCounters(
            frames_in=self.frames_in,
            frames_out=self.frames_out,
            frame_bytes_in=self.frame_bytes_in,
            frame_bytes_out=self.frame_bytes_out,
            gossip_in=self.gossip_in,
            gossip_out=self.gossip_out,
            fetches_made=self.fetches_made,
            fetches_served=self.fetches_served,
            fetch_bytes_in=self.fetch_bytes_in,
            fetch_bytes_out=self.fetch_bytes_out,
            dials=self.dials,
            dial_failures=self.dial_failures,
            connections=connections,
            peers=peers,
            remembered=remembered,
            dropped=dict(self.dropped),
            bootstrap_attempts=dict(self.bootstrap_attempts),
        )
