"""Interfaces for connecting to other peers, storing their addresses and downloading files."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, Protocol

if TYPE_CHECKING:
    from trio.abc import HalfCloseableStream

    from coterie_protocols.effects import Aliases
    from coterie_protocols.encoding import Cid
    from coterie_protocols.identity import PeerId
    from coterie_protocols.stimuli import Stimulus


PeerKind = Literal["member", "neighbour"]
"""A "neighbour" is a non-member that has provided a service, such as a relay or a bootstrap node."""

AddressSource = Literal["given", "told", "found"]
"""Where an address came from.

"given": the user, through an invitation or the settings.
"told": the peer itself, in a signed message.
"found": a third party, such as the DHT or the local network.
"""


@dataclass(frozen=True, slots=True)
class KnownAddress:
    """A peer's multiaddr without the trailing /p2p part. `failures` counts the failures since the last success."""

    address: str
    source: AddressSource = "told"
    worked_ms: int = 0
    """The time of the last successful connection to this address, or 0 if there was none."""
    failures: int = 0
    connect_ms: int = 0
    """How long it took to connect."""


@dataclass(frozen=True, slots=True)
class KnownPeer:
    """A peer and its addresses. `record` is its latest signed peer record as received, or empty if there is none."""

    peer: PeerId
    kind: PeerKind = "member"
    seen_ms: int = 0
    """The time at which the peer was last connected, or 0 if it never was."""
    addresses: tuple[KnownAddress, ...] = field(default=())
    record: bytes = b""


class PeerStore(Protocol):
    """Persistent storage for the address book. As with `Store`, any method may raise `StoreFailed`."""

    def save_peers(self, updated: Sequence[KnownPeer], deleted: Sequence[PeerId] = ()) -> None:
        """Replace the entries of some peers and delete those of others, in one transaction with one disk sync."""
        ...

    def load_peers(self) -> tuple[KnownPeer, ...]:
        """Return all stored peers, in no particular order."""
        ...


Deliver = Callable[["Stimulus"], Awaitable[None]]
"""Passes a stimulus to the peer. It waits while the inbox is full, which provides backpressure."""

Serve = Callable[["PeerId", bytes], AbstractAsyncContextManager[AsyncIterator[bytes]]]
"""Responds to a member's request with a stream of chunks. It raises BadMessage to reject the request."""


class Network(Protocol):
    """Authenticated frames, gossip and fetches between peers."""

    @property
    def peer_id(self) -> PeerId:
        """This peer's ID."""
        ...

    def addresses(self) -> tuple[str, ...]:
        """Return the multiaddrs, without /p2p, at which other peers can reach this one."""
        ...

    def connected(self) -> frozenset[PeerId]:
        """Return the peers that have an open connection. This peer is never among them."""
        ...

    def get_rtt_s(self, peer: PeerId) -> float | None:
        """Return the shortest round-trip time of the best connection to `peer`, or None if it is unknown."""
        ...

    def broadcast(self, data: bytes) -> None:
        """Publish by gossip without blocking. If the queue is full, the oldest message is dropped and counted."""
        ...

    def use_aliases(self, aliases: Aliases) -> None:
        """Use these aliases from now on for publishing, subscribing and advertising this peer."""
        ...

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queue one frame without blocking. Return False if the peer is not connected or its queue is full."""
        ...

    async def send_on_all_connections(self, peer: PeerId, data: bytes) -> None:
        """Send one frame on every connection to `peer`, if there are several.

        The connections may lead to different machines that use the same key.
        """
        ...

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Like `post`, but wait up to `send_timeout_s` for space in the queue."""
        ...

    def fetch(self, peer: PeerId, request: bytes) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Open a stream of chunks from `peer`'s `Serve` handler.

        Raise `Unreachable` on failure. Iterating over the stream may also raise it.
        """
        ...

    def keep_connected(self, peer: PeerId, addresses: Iterable[str], record: bytes = b"") -> None:
        """Stay connected to `peer`, also across restarts, redialing with backoff and jitter.

        `addresses` replaces the previous addresses. `record` is the signed peer record that lists them, if any.
        """
        ...

    async def dismiss(self, peer: PeerId, final_frames: Sequence[bytes]) -> None:
        """Send the final frames to `peer` and close all connections to it, within one second."""
        ...

    def drop(self, peer: PeerId, reason: str) -> None:
        """Close all connections to `peer` and reject new ones for `penalty_s`."""
        ...


StreamHandler = Callable[["PeerId", "HalfCloseableStream"], Awaitable[None]]
"""Serves a member's stream. Any exception other than `trio.BrokenResourceError` is logged as a bug."""


class MemberStreams(Protocol):
    """Authenticated, encrypted byte streams between members, addressed by service name."""

    def register(self, service: str, handler: StreamHandler) -> None:
        """Serve `service` to all members. The handler checks any further authorization."""
        ...

    def connect(self, peer: PeerId, service: str) -> AbstractAsyncContextManager[HalfCloseableStream]:
        """Open a stream to a member's service, or raise `Unreachable`. Leaving the context discards unread data.

        The stream raises `trio.BrokenResourceError` if the member lacks the service or the connection fails.
        """
        ...

    def get_relay_limit(self, peer: PeerId) -> str:
        """Return the limit at which a public relay would end a new stream to `peer`, or an empty string."""
        ...


class Unreachable(Exception):
    """The peer cannot be reached, or the connection was interrupted."""


@dataclass(frozen=True, slots=True)
class Download:
    """A file being downloaded. It is complete and verified if `chunks` ends without an error."""

    size_bytes: int | None
    """The size, or None if it is not known in advance."""
    chunks: AsyncIterator[bytes]


class FileDownloader(Protocol):
    """A downloader of files from IPFS nodes, whether or not they are members."""

    def download(self, cid: Cid, source: str) -> AbstractAsyncContextManager[Download]:
        """Download the file `cid` from `source`: a multiaddr with /p2p/ and a peer ID, or the ID of a connected peer.

        Raise Unreachable if the transfer fails (also while iterating), BadMessage if the file fails verification, and
        UserError if `cid` is a directory or `source` is invalid.
        """
        ...


@dataclass(frozen=True, slots=True)
class NetworkCounters:
    """A snapshot of the totals since startup. `connections` and `peers` are gauges.

    `dropped` is keyed by reason, and `bootstrap_attempts` by method and result.
    """

    frames_in: int
    frames_out: int
    frame_bytes_in: int
    frame_bytes_out: int
    gossip_in: int
    gossip_out: int
    fetches_made: int
    fetches_served: int
    fetch_bytes_in: int
    fetch_bytes_out: int
    dials: int
    dial_failures: int
    connections: int
    peers: int
    remembered: int
    dropped: Mapping[str, int]
    bootstrap_attempts: Mapping[tuple[str, str], int]
