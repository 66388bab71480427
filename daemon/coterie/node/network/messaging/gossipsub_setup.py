"""Configures py-libp2p's gossipsub and overrides the defaults that lose messages.

By default, the heartbeat interval is 120 s (30 s if adaptive), and messages beyond 10 per second or 32 in the queue are
dropped. After a restart, sequence numbers start at the current Unix second, so peers mistake new messages for
duplicates.
"""

import time
from collections.abc import Callable
from functools import lru_cache
from itertools import cycle
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakKeyDictionary

from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.peer.peerstore import env_to_send_in_RPC
from libp2p.pubsub import gossipsub as gossipsub_module
from libp2p.pubsub import pubsub as pubsub_module
from libp2p.pubsub import rpc_queue
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pubsub import Pubsub

from coterie.system.patches import patch
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import IHost

SUBSCRIPTION_QUEUED_MAX: Final = 4096
PEER_QUEUED_MAX: Final = 256
RPC_BYTES_MAX: Final = 256 * 1024
TOPICS_PER_PEER_MAX: Final = 8
"""The subscription limit per peer. It leaves room for new topics that this peer has not learned of yet."""
GOSSIP_INTERVAL_HEARTBEATS: Final = 3
"""The number of heartbeats between IHAVE messages, from which peers detect the messages they missed."""
_PROTOCOLS: Final = ("/meshsub/1.1.0", "/meshsub/1.0.0")


def throttle_gossip(emit_gossip: Callable[[], Any]) -> Callable[[], Any]:
    """Wrap the gossip heartbeat so that each message is advertised once instead of three times."""
    beats = cycle((True, *[False] * (GOSSIP_INTERVAL_HEARTBEATS - 1)))
    return lambda: emit_gossip() if next(beats) else {}


@lru_cache(maxsize=1024)
def decode_peer_id(raw: bytes) -> PeerId:
    return PeerId(ID(raw).to_base58())


def make_router() -> GossipSub:
    return GossipSub(
        protocols=cast(Any, list(_PROTOCOLS)),
        degree=6,
        degree_low=4,
        degree_high=12,
        heartbeat_interval=1,
        gossip_window=GOSSIP_INTERVAL_HEARTBEATS,
        adaptive_gossip_enabled=False,
        spam_protection_enabled=False,  # It counts our own messages and drops after delivery; see `RateLimiter`.
    )


def make_pubsub(host: BasicHost, router: GossipSub) -> Pubsub:
    patch(pubsub_module, SUBSCRIPTION_CHANNEL_SIZE=SUBSCRIPTION_QUEUED_MAX)
    patch(rpc_queue.RpcQueue.__init__, __defaults__=(PEER_QUEUED_MAX, rpc_queue.DefaultMaxMessageSize))
    _skip_signed_records()
    pubsub = Pubsub(
        host,
        router,
        strict_signing=True,
        max_subscriptions_per_peer=TOPICS_PER_PEER_MAX,
        max_subscriptions_per_rpc=16,
        max_inbound_rpc_size=RPC_BYTES_MAX,
    )
    patch(pubsub, counter=time.time_ns())  # Higher than any sequence number used before a restart.
    return pubsub


def _skip_signed_records() -> None:
    """Stop signing and verifying a peer record for every message, which dominates py-libp2p's cost.

    Our record is created once, for peers that require it. Received records are ignored, because dial addresses come
    from the core.
    """
    records: WeakKeyDictionary[IHost, tuple[bytes, bool]] = WeakKeyDictionary()

    def get_cached_record(host: "IHost") -> tuple[bytes, bool]:
        return records.get(host) or records.setdefault(host, env_to_send_in_RPC(host))

    def ignore_record(*_: object) -> bool:
        return True

    patch(pubsub_module, maybe_consume_signed_record=ignore_record)
    for module in (pubsub_module, gossipsub_module):
        patch(module, env_to_send_in_RPC=get_cached_record)
