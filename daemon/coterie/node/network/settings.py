"""The limits, timeouts and addresses of the network adapter."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from coterie.node.network.http_proxy import HttpProxy
from coterie_protocols.effects import Aliases
from coterie_protocols.encoding import Cid

ANYONE: Final = "anyone"


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkSettings:
    """The settings of `open_network`. Times are in seconds, sizes are in bytes and addresses are multiaddr strings."""

    coterie: Cid
    aliases: Aliases | None = None
    """The initial aliases, if not the coterie's ID. See `Libp2pNetwork.use_aliases`."""

    listen: tuple[str, ...] = ("/ip4/0.0.0.0/tcp/7411",)
    announce: tuple[str, ...] = ()
    """Addresses to advertise instead of the listen addresses, for machines behind a NAT."""

    bootstrap: tuple[str, ...] = ()
    """The peers to try first, each with a /p2p suffix."""
    public: bool = False
    """Whether to use public infrastructure: IPFS nodes, the DHT, public relays and IP lookup services."""
    ipfs_nodes: tuple[str, ...] = ()
    """The nodes through which to join the DHT. Unless `public` is set, no other DHT node or relay is used."""
    dns_server: str | None = None
    """The DNS server as `host` or `host:port`, or None for the system's."""

    mdns: Literal["off", "on", "loopback"] = "off"
    """The mDNS discovery mode. `loopback` is for several daemons on one machine."""
    history_file: Path | None = None
    """The file that persists the bootstrap history."""

    network_key: bytes | None = None
    """The 32-byte pre-shared key of a private network. Peers without it cannot start a handshake."""
    deny: tuple[str, ...] = ()
    """The IP addresses, IP ranges and peer IDs to block."""

    blob_readers: frozenset[str] = frozenset()
    """The non-members that may fetch blobs through Bitswap, or `ANYONE`."""

    connections_max: int = 256
    connections_per_peer_max: int = 8
    """The limit exceeds one because both sides may dial simultaneously and dead connections take time to detect."""
    untrusted_connections_max: int = 32
    """The connection limit for peers that are neither members nor neighbors."""
    untrusted_s_max: float = 30.0
    non_member_frames_max: int = 16
    non_member_bytes_max: int = 512 * 1024
    faults_max: int = 8
    """The number of protocol violations tolerated before a connection is closed."""
    streams_per_peer_max: int = 32
    """The limit on concurrent inbound streams per peer, across all of its connections."""
    streams_per_untrusted_peer_max: int = 16
    handshakes_per_s_max: float = 4.0
    """The handshake rate limit per IPv4 address or IPv6 /64. A handshake takes a few milliseconds of CPU time."""
    unknown_handshakes_per_s_max: float = 16.0
    """The combined handshake rate limit for all hosts from which no member has connected recently."""
    handshake_burst_max: float = 64.0
    """The burst allowance, since many peers may share one NAT or start at the same time."""
    untrusted_cpu_share: float = 0.05
    """The fraction of one CPU that traffic from all untrusted peers may use together."""
    neighbor_cpu_share: float = 0.1
    """The fraction of one CPU that traffic from each neighbor may use."""
    all_neighbors_cpu_share: float = 0.2
    """The fraction of one CPU that traffic from all neighbors may use together."""
    penalty_s: float = 60.0
    """How long a dropped peer is banned."""
    penalties_max: int = 1024
    removal_notice_timeout_s: float = 0.7
    """How long a removed member has to read its removal notice."""

    frame_bytes_max: int = 128 * 1024
    frames_queued_max: int = 256
    send_timeout_s: float = 10.0
    write_timeout_s: float = 10.0
    """How long a stream write or a partly received frame may make no progress."""
    stream_open_timeout_s: float = 5.0

    gossip_bytes_max: int = 16 * 1024
    gossip_queued_max: int = 64
    announcements_per_s_max: float = 20.0
    """The announcement rate limit per author. The burst allowance is twice this value."""
    forwarded_per_s_max: float = 400.0
    """The rate limit per forwarding peer, applied before signature verification."""

    request_bytes_max: int = 4 * 1024
    chunk_bytes_max: int = 64 * 1024
    fetches_per_peer_max: int = 16
    transfer_bytes_per_s_max: int | None = None
    """The combined rate limit of all fetches, in each direction."""
    fetch_idle_timeout_s: float = 10.0
    keepalive_s: float = 3.0
    """The interval between keepalives from an idle fetch server. Must be well below `fetch_idle_timeout_s`."""

    limited_response_bytes_max: int = 48 * 1024
    """The response size limit on a limited circuit. Public relays close a circuit after 128 KiB."""

    remembered_max: int = 1024
    members_dialed_max: int = 64
    """The number of members that each peer dials in a large coterie."""
    concurrent_member_dials_max: int = 3
    """The limit on concurrent dials to members.

    A handshake takes 20 ms of CPU time at each end. If all members on a few machines dialed each other simultaneously,
    every handshake would time out and be retried.
    """
    on_demand_idle_s: float = 60.0
    """How long an on-demand connection stays open after its last fetch."""
    dials_max: int = 16
    """The limit on concurrently dialed addresses."""
    dial_timeout_s: float = 5.0
    """The TCP connect timeout."""
    handshake_timeout_s: float = 15.0
    """The timeout for connecting plus the handshake. It allows for many peers starting on one machine at once."""
    relayed_dial_timeout_s: float = 15.0
    """The timeout for a relayed dial, which needs two more handshakes and doubles each round trip."""
    dial_stagger_s: float = 0.25
    """The delay between dials to successive addresses of a peer, as recommended by RFC 8305."""
    proxy: HttpProxy | None = None
    """The HTTP proxy through which members are dialed if they cannot be dialed directly."""
    proxy_delay_s: float = 1.5
    """The head start of direct dials over dials through the proxy."""
    head_start_s: float = 2.0
    """The head start given to one of two members that are about to dial each other."""
    redial_base_s: float = 0.2
    redial_cap_s: float = 30.0
    stable_s: float = 5.0
    """The minimum lifetime for a connection to reset the reconnect backoff."""

    relay_for: Literal["members", "anyone", "nobody"] = "members"
    """The peers that may use this peer as a relay. Relaying also requires this peer to be reachable."""
    reservations_max: int = 256
    reservation_s: float = 3600.0
    circuits_max: int = 128
    """The limit on concurrent circuits through this relay."""
    circuits_per_peer_max: int = 16
    circuit_s_max: float = 4 * 3600.0
    circuit_bytes_max: int = 4 * 1024**3
    """The data limit in each direction. Peers open a new circuit before reaching it."""

    watchdog_interval_s: float = 15.0
    ping_timeout_s: float = 6.0
    probe_timeout_s: float = 1.5
    """The ping timeout for connections that are probably dead, such as after a network change."""
    close_timeout_s: float = 3.0
    flush_timeout_s: float = 2.0
    """How long to wait at shutdown until announcements are sent, and the peers have read all frames."""

    map_port: bool = True
    """Whether to request a port mapping from the gateway."""
    mapping_lifetime_s: int = 600
    """The lifetime of a port mapping, which is renewed at half its lifetime.

    If the daemon is killed, the port stays open for at most this long.
    """
    mapping_removal_s: float = 1.0
    """The timeout for deleting the mapping at shutdown."""
    gateway_timeout_s: float = 4.0
    """The response timeout for each port mapping protocol."""
    gateway_interval_s: float = 30.0
    """The interval between checks for a new gateway. Address changes also trigger a check."""
    gateway_retry_s: float = 600.0
    """The retry delay after all port mapping protocols have failed."""

    ip_services: tuple[str, ...] = ()
    """The URLs of public IP lookup services. They are used only if `public` is set."""
    ip_timeout_s: float = 5.0
    ip_cache_s: float = 3600.0
    ip_retry_s: float = 300.0
    """The retry delay after the services have failed or disagreed."""
