"""Announcements over gossipsub 1.1: signed by their authors, restricted to members, with one topic per alias.

Membership is checked per message, not per stream, because a joining peer's stream is already open when its `join` is
accepted. The new member receives messages from our next announcement onward. Non-members are not sent the topic: all
members share it, so it would reveal which peers belong to the same coterie.

This module works around two py-libp2p bugs. A malformed key or stream crashes the process. And when one of two
connections to a peer closes, one side may discard the other's subscriptions.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.pubsub import gossipsub as gossipsub_module
from libp2p.pubsub.pb.rpc_pb2 import RPC

from coterie.node.network.messaging.gossipsub_setup import decode_peer_id, make_pubsub, make_router, throttle_gossip
from coterie.node.network.own_addresses import OwnAliases
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.ports.network import Deliver
from coterie.system.patches import patch
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import decode_announcement_untrusted
from coterie_protocols.sync.messages import hash_connected_members

if TYPE_CHECKING:
    from libp2p.abc import INetStream, ISubscriptionAPI
    from libp2p.pubsub.pb.rpc_pb2 import Message

log = structlog.get_logger(__name__)

FLOOD_PEERS_MAX: Final = 24
_TOPIC_DOMAIN: Final = b"coterie/topic/1\n"


def derive_topic(alias: str) -> str:
    """Return the topic for a coterie alias. It is a hash, so it reveals nothing to non-members."""
    return hashlib.sha256(_TOPIC_DOMAIN + alias.encode()).hexdigest()


class Gossip:
    """The gossip topics of one coterie. `broadcast` queues messages; `publish_all` and `receive_all` run as tasks."""

    def __init__(
        self,
        settings: NetworkSettings,
        aliases: OwnAliases,
        host: BasicHost,
        is_member: Callable[[PeerId], bool],
        counters: LiveCounters,
    ) -> None:
        self._settings = settings
        self._is_member = is_member
        self._counters = counters
        self._aliases = aliases
        self._topics = set[str]()
        """The subscribed topics."""
        self._new_subscriptions: list[ISubscriptionAPI] = []
        """Subscriptions that have no reader task yet."""
        self._peer_id = PeerId(host.get_id().to_base58())
        self._author_limiter = RateLimiter(settings.announcements_per_s_max)
        self._forwarder_limiter = RateLimiter(settings.forwarded_per_s_max)
        self._queue: deque[bytes] = deque()
        self._queued = trio.Event()
        self._host = host
        self._withheld_peers: set[ID] = set()
        """Peers that connected as non-members and have not been sent our subscriptions."""
        self.idle = trio.Event()
        self.idle.set()
        self.router = make_router()
        self.pubsub = make_pubsub(host, self.router)
        self._install_guards()

    def broadcast(self, data: bytes) -> None:
        """Queue an announcement. If the queue is full, drop and count the oldest one."""
        if len(data) > self._settings.gossip_bytes_max:
            raise ValueError(f"the announcement has {len(data)} bytes; the limit is {self._settings.gossip_bytes_max}")
        if len(self._queue) >= self._settings.gossip_queued_max:
            self._queue.popleft()
            self._counters.dropped["announcement queue full"] += 1
        self._queue.append(data)
        self._queued.set()
        if self.idle.is_set():
            self.idle = trio.Event()

    def get_publish_topics(self) -> list[str]:
        """Return the topics on which this peer publishes."""
        return [derive_topic(alias) for alias in self._aliases.current.published]

    async def subscribe(self) -> None:
        """Subscribe to the initial topics. The pubsub services must be running."""
        with trio.fail_after(self._settings.stream_open_timeout_s):
            await self.pubsub.wait_until_ready()
            await self._sync_subscriptions()

    async def _sync_subscriptions(self) -> None:
        """Subscribe to the topics of the current aliases and unsubscribe from all others."""
        topics = [derive_topic(alias) for alias in self._aliases.current.subscribed]
        for topic in topics:
            if topic not in self._topics:
                self.pubsub.set_topic_validator(topic, self._validate, is_async_validator=False)
                self._topics.add(topic)
                self._new_subscriptions.append(await self.pubsub.subscribe(topic))
        for topic in self._topics.difference(topics):
            self._topics.remove(topic)
            await self.pubsub.unsubscribe(topic)
            self.pubsub.remove_topic_validator(topic)

    async def publish_all(self) -> None:
        """Publish queued announcements, one at a time, until cancelled."""
        while True:
            await self._queued.wait()
            self._queued = trio.Event()
            await self._send_withheld_subscriptions()
            while self._queue:
                data = self._queue.popleft()
                for topic in self.get_publish_topics():
                    await self.pubsub.publish(topic, data)
                self._counters.gossip_out += 1
            self.idle.set()

    async def _send_withheld_subscriptions(self) -> None:
        """Send our subscriptions to connected peers that have since become members."""
        for peer in list(self._withheld_peers):
            if not self._host.get_network().get_connections(peer):
                self._withheld_peers.discard(peer)
            elif self._is_member(decode_peer_id(peer.to_bytes())):
                self._withheld_peers.discard(peer)
                with trio.move_on_after(self._settings.stream_open_timeout_s):
                    await self._call_guarded(cast(Any, self.pubsub)._handle_new_peer, peer)

    async def receive_all(self, deliver: Deliver) -> None:
        """Deliver other peers' announcements until cancelled, resubscribing when the aliases change."""
        async with trio.open_nursery() as nursery:
            while True:
                changed = self._aliases.changed
                await self._sync_subscriptions()
                while self._new_subscriptions:
                    nursery.start_soon(self._receive, self._new_subscriptions.pop(), deliver)
                await changed.wait()

    async def _receive(self, subscription: "ISubscriptionAPI", deliver: Deliver) -> None:
        """Deliver the messages of a topic until it is unsubscribed."""
        with suppress(trio.EndOfChannel):
            while True:
                message: Message = await subscription.get()
                author = decode_peer_id(message.from_id)
                if author != self._peer_id:
                    self._counters.gossip_in += 1
                    await deliver(GossipReceived(author, message.data))

    def _get_rejection_reason(self, sender_id: PeerId, message: "Message") -> str:
        """Return the reason to drop a message before verifying its signature, or an empty string."""
        if len(message.data) > self._settings.gossip_bytes_max:
            return "announcement too long"
        if len(message.topicIDs) != 1 or message.topicIDs[0] not in self._topics:
            return "announcement on another topic"
        if not self._is_member(sender_id) or not self._is_member(decode_peer_id(message.from_id)):
            return "announcement by a stranger"
        if not self._forwarder_limiter.allow(sender_id, trio.current_time()):
            return "too many announcements"
        return ""

    def _validate(self, _: ID, message: "Message") -> bool:
        """Apply the per-author rate limit. Called once per message, after signature verification."""
        author = decode_peer_id(message.from_id)
        if author == self._peer_id or self._author_limiter.allow(author, trio.current_time()):
            return True
        self._counters.dropped["too many announcements"] += 1
        return False

    def _install_guards(self) -> None:
        """Patch py-libp2p to run our checks first and to catch its exceptions."""
        self._guard_subscriptions()
        self._guard_messages()
        router = self.router
        patch(
            router,
            send_recent_messages=self._send_recent,
            _get_peers_to_send=self._add_flood_publish(router._get_peers_to_send),
            gossip_heartbeat=throttle_gossip(router.gossip_heartbeat),
            flush_pending_messages=self._wrap_guarded(router.flush_pending_messages),
            on_peer_subscribed=self._wrap_guarded(router.on_peer_subscribed),
        )

    def _guard_subscriptions(self) -> None:
        """Send subscriptions only to members, and keep a peer's subscriptions until its last connection closes."""
        pubsub, router = cast(Any, self.pubsub), cast(Any, self.router)
        send_subscriptions, graft, clear_subscriptions = (
            pubsub._handle_new_peer,
            router.on_peer_subscribed,
            pubsub._forget_all_subscriptions,
        )

        async def send_to_member(peer: ID) -> None:
            """Withhold the topic from non-members, because it reveals which peers belong together."""
            if self._is_member(decode_peer_id(peer.to_bytes())):
                await send_subscriptions(peer)
            elif peer not in pubsub.peers:
                self._withheld_peers.add(peer)

        async def on_subscribed(peer: ID, topic: str) -> None:
            """Handle a new subscriber. A peer that knows one of our publish topics is about to become a member."""
            await (send_subscriptions if topic in self.get_publish_topics() else send_to_member)(peer)
            await graft(peer, topic)

        def clear_if_disconnected(peer: ID) -> None:
            """Keep the subscriptions while another connection exists, because the peer will not send them again."""
            if not pubsub._peer_is_connected(peer):
                clear_subscriptions(peer)

        patch(pubsub, _handle_new_peer=send_to_member, _forget_all_subscriptions=clear_if_disconnected)
        patch(router, on_peer_subscribed=on_subscribed)

    def _guard_messages(self) -> None:
        """Accept messages only from members and send them only to members."""
        pubsub, router = cast(Any, self.pubsub), cast(Any, self.router)
        push, write, handle_rpc = pubsub.push_msg, pubsub.write_msg, router.handle_rpc

        async def push_msg(forwarder: ID, message: "Message") -> None:
            sender_id = decode_peer_id(forwarder.to_bytes())
            if sender_id != self._peer_id and (reason := self._get_rejection_reason(sender_id, message)):
                self._counters.dropped[reason] += 1
                return
            await self._call_guarded(push, forwarder, message)

        async def write_msg(stream: "INetStream", rpc: RPC) -> bool:
            if not self._is_member(decode_peer_id(stream.muxed_conn.peer_id.to_bytes())):
                return True
            return bool(await write(stream, rpc))

        async def handle_rpc_of_member(rpc: RPC, sender: ID) -> None:
            if self._is_member(decode_peer_id(sender.to_bytes())):
                await handle_rpc(rpc, sender)

        patch(pubsub, push_msg=push_msg, write_msg=write_msg)
        patch(router, handle_rpc=handle_rpc_of_member)

    async def _send_recent(self, peer: ID, topic: str) -> None:
        """Send our own recent announcements to a new subscriber.

        py-libp2p would include other authors' messages, so with 30 peers each message would arrive 30 times.
        """
        cache, pubsub = cast(Any, self.router).mcache, cast(Any, self.pubsub)
        messages = [cache.get(key) for key in cache.window(topic)]
        local_messages = [
            message for message in messages if message and decode_peer_id(message.from_id) == self._peer_id
        ]
        if local_messages and (stream := pubsub.peers.get(peer)):
            signed_addresses, _ = cast(Any, gossipsub_module).env_to_send_in_RPC(self._host)
            await pubsub.write_msg(stream, RPC(publish=local_messages, senderRecord=signed_addresses))

    def _has_reached_all_peers(self, message: "Message") -> bool:
        """Return whether `message` is a heartbeat that its author has sent directly to all of our peers.

        That is the case if the author and this peer have the same connected members, as in a full mesh. Events and
        lease renewals are always forwarded, because a connection may have failed undetected.
        """
        try:
            announcement = decode_announcement_untrusted(message.data)
        except BadMessage:
            return False  # It may be from a newer release.
        if announcement.events or announcement.claims or not announcement.connected_hash:
            return False
        connected = {self._peer_id, *(decode_peer_id(peer.to_bytes()) for peer in self._host.get_connected_peers())}
        members = [peer for peer in connected if self._is_member(peer)]
        return len(members) <= FLOOD_PEERS_MAX and announcement.connected_hash == hash_connected_members(members)

    def _add_flood_publish(self, select_mesh_peers: Callable[..., Iterable[ID]]) -> Callable[..., Iterable[ID]]:
        """Send our own announcements to all subscribers, not only the mesh (gossipsub 1.1 flood publishing).

        This saves a hop and reaches peers that have subscribed but are not grafted yet. Messages that all peers have
        received from the author are not forwarded; otherwise each peer would receive seven copies.
        """

        def select_peers(topics: Iterable[str], msg_forwarder: ID, origin: ID, msg_id: bytes) -> set[ID]:
            topics = tuple(topics)
            peers = set(select_mesh_peers(topics, msg_forwarder=msg_forwarder, origin=origin, msg_id=msg_id))
            if decode_peer_id(msg_forwarder.to_bytes()) == self._peer_id:
                for topic in topics:
                    peers.update(islice(self.pubsub.peer_topics.get(topic, ()), FLOOD_PEERS_MAX))
                return peers
            message = self.router.mcache.get(msg_id)  # The router caches a message before it selects the peers.
            return set() if message and self._has_reached_all_peers(message) else peers

        return select_peers

    def _wrap_guarded(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def guarded(*arguments: object) -> None:
            await self._call_guarded(function, *arguments)

        return guarded

    async def _call_guarded(self, function: Callable[..., Any], *arguments: object) -> None:
        try:
            await function(*arguments)
        except Exception as error:  # noqa: BLE001 - a message can make py-libp2p raise any exception
            log.debug("announcement handler failed", reason=repr(error))
            self._counters.dropped["broken announcement"] += 1
