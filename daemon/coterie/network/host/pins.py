"""The py-libp2p internals that this adapter patches or reads. Upgrading py-libp2p requires reviewing them."""

from importlib.metadata import version
from typing import Final

from libp2p.host.basic_host import BasicHost
from libp2p.io.trio import TrioTCPStream
from libp2p.network.auto_connector import AutoConnector
from libp2p.network.swarm import Swarm
from libp2p.pubsub import gossipsub, pubsub, rpc_queue
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pubsub import Pubsub
from libp2p.security.noise.io import NoiseTransportReadWriter
from libp2p.security.secure_session import SecureSession
from libp2p.stream_muxer.yamux import yamux
from libp2p.transport.manager import TransportManager
from libp2p.transport.tcp.tcp import TCP
from libp2p.transport.upgrader import TransportUpgrader

PINNED_VERSION: Final = "0.8.1"

_NAMES: Final[tuple[tuple[object, tuple[str, ...]], ...]] = (
    (BasicHost, ("_on_notifee_disconnected",)),
    (BasicHost, ("_on_notifee_connected", "get_transport_addrs", "get_addrs")),
    (BasicHost, ("set_stream_handler", "remove_stream_handler")),
    (Swarm, ("_handle_inbound_connection", "upgrade_inbound_raw_conn", "add_conn", "set_stream_handler")),
    (Swarm, ("notify_opened_stream", "notify_closed_stream")),
    (AutoConnector, ("maybe_connect", "record_disconnect")),
    (TCP, ("create_listener",)),
    (TrioTCPStream, ("get_remote_address", "read")),
    (TransportManager, ("get_transports", "add_transport")),
    (TransportUpgrader, ("upgrade_security", "upgrade_connection")),
    (SecureSession, ("read", "close", "get_remote_address")),
    (NoiseTransportReadWriter, ("read_msg",)),
    (Pubsub, ("push_msg", "write_msg", "publish", "subscribe", "set_topic_validator", "_handle_new_peer")),
    (Pubsub, ("_forget_all_subscriptions", "_peer_is_connected")),
    (GossipSub, ("handle_rpc", "_get_peers_to_send", "flush_pending_messages", "on_peer_subscribed")),
    (GossipSub, ("publish", "gossip_heartbeat")),
    (yamux.Yamux, ("_write_frame",)),
    (
        yamux.YamuxStream,
        ("_auto_tune_and_send_window_update", "_apply_autotune_epoch", "send_window_update", "write"),
    ),
    (yamux, ("MAX_WINDOW_SIZE", "DEFAULT_WINDOW_SIZE")),
    (pubsub, ("SUBSCRIPTION_CHANNEL_SIZE", "maybe_consume_signed_record", "env_to_send_in_RPC")),
    (gossipsub, ("env_to_send_in_RPC",)),
    (rpc_queue.RpcQueue, ("__init__",)),
)


def require_pinned_library() -> None:
    """Raise RuntimeError unless the installed py-libp2p is the pinned version and has the expected attributes."""
    installed = version("libp2p")
    if installed != PINNED_VERSION:
        raise RuntimeError(f"libp2p {installed} is installed, but version {PINNED_VERSION} is required")
    for owner, names in _NAMES:
        for name in names:
            if not hasattr(owner, name):
                raise RuntimeError(
                    f"libp2p {installed} differs from the published package: {owner!r} has no attribute {name}"
                )
