"""Announcements: gossipsub 1.1, signed by their authors, between members alone; each alias has its topic.

Membership is asked at each message and not at each stream: a newcomer's stream stands already when its `join` is
accepted, and everything flows from our next announcement on. Strangers are not even told the topic: it is the same for
all members, so whoever asked around would know who belongs together.

Two faults of the library are contained here: one message with a malformed key, or a malformed stream, ends the process;
and when one of two connections to a peer ends, one side may take the other for one that subscribed to nothing.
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

from coterie.network.messaging.gossip_library import make_pubsub, make_router, now_and_then, peer_of
from coterie.network.own_addresses import OwnAliases
from coterie.network.report import Tally
from coterie.network.settings import NetworkSettings
from coterie.network.transport.admission import Rates
from coterie.ports.network import Deliver
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import decode_announcement_untrusted
from coterie_protocols.sync.messages import company_of

if TYPE_CHECKING:
    from libp2p.abc import INetStream, ISubscriptionAPI
    from libp2p.pubsub.pb.rpc_pb2 import Message

log = structlog.get_logger(__name__)

FLOODED_MAX: Final = 24
_TOPIC_DOMAIN: Final = b"coterie/topic/1\n"


def topic_of(alias: str) -> str:
    """The topic of a coterie under one of its names: a hash, which tells a stranger nothing."""
    return hashlib.sha256(_TOPIC_DOMAIN + alias.encode()).hexdigest()


class Gossip:
    """The topics of one coterie: `broadcast` queues, `publish_all` and `receive_all` are its two tasks."""

    def __init__(
        self,
        settings: NetworkSettings,
        aliases: OwnAliases,
        host: BasicHost,
        is_member: Callable[[PeerId], bool],
        tally: Tally,
    ) -> None:
        self._settings = settings
        self._is_member = is_member
        self._tally = tally
        self._aliases = aliases
        self._topics = set[str]()
        """The topics that we have joined."""
        self._unread: list[ISubscriptionAPI] = []
        """Subscriptions that nobody reads yet."""
        self._own = PeerId(host.get_id().to_base58())
        self._authors = Rates(settings.announcements_per_s_max)
        self._neighbours = Rates(settings.forwarded_per_s_max)
        self._queue: deque[bytes] = deque()
        self._queued = trio.Event()
        self._host = host
        self._ungreeted: set[ID] = set()
        """Peers that came as strangers and were not told of our topic."""
        self._is_everywhere = False
        """Does everybody have the message that is being passed on?"""
        self.idle = trio.Event()
        self.idle.set()
        self.router = make_router()
        self.pubsub = make_pubsub(host, self.router)
        self._guard()

    def broadcast(self, data: bytes) -> None:
        """Queues an announcement; when too many wait, the oldest is dropped and counted."""
        if len(data) > self._settings.gossip_bytes_max:
            raise ValueError(f"an announcement of {len(data)} bytes; the limit is {self._settings.gossip_bytes_max}")
        if len(self._queue) >= self._settings.gossip_queued_max:
            self._queue.popleft()
            self._tally.dropped["announcement queue full"] += 1
        self._queue.append(data)
        self._queued.set()
        if self.idle.is_set():
            self.idle = trio.Event()

    def spoken(self) -> list[str]:
        """The topics on which we announce ourselves."""
        return [topic_of(alias) for alias in self._aliases.now.spoken]

    async def subscribe(self) -> None:
        """Joins the first topics; the services must be running."""
        with trio.fail_after(self._settings.stream_open_timeout_s):
            await self.pubsub.wait_until_ready()
            await self._follow_aliases()

    async def _follow_aliases(self) -> None:
        """Joins the topics under which we listen now, and leaves all others."""
        wanted = [topic_of(alias) for alias in self._aliases.now.heard]
        for topic in wanted:
            if topic not in self._topics:
                self.pubsub.set_topic_validator(topic, self._validate, is_async_validator=False)
                self._topics.add(topic)
                self._unread.append(await self.pubsub.subscribe(topic))
        for topic in self._topics.difference(wanted):
            self._topics.remove(topic)
            await self.pubsub.unsubscribe(topic)
            self.pubsub.remove_topic_validator(topic)

    async def publish_all(self) -> None:
        """Publishes what is queued, one at a time, for ever."""
        while True:
            await self._queued.wait()
            self._queued = trio.Event()
            await self._greet_newcomers()
            while self._queue:
                data = self._queue.popleft()
                for topic in self.spoken():
                    await self.pubsub.publish(topic, data)
                self._tally.gossip_out += 1
            self.idle.set()

    async def _greet_newcomers(self) -> None:
        """Strangers that have become members are told of our topic."""
        for peer in list(self._ungreeted):
            if not self._host.get_network().get_connections(peer):
                self._ungreeted.discard(peer)
            elif self._is_member(peer_of(peer.to_bytes())):
                self._ungreeted.discard(peer)
                with trio.move_on_after(self._settings.stream_open_timeout_s):
                    await self._contained(cast(Any, self.pubsub)._handle_new_peer, peer)

    async def receive_all(self, deliver: Deliver) -> None:
        """Delivers what others announce, for ever, and follows our aliases from topic to topic."""
        async with trio.open_nursery() as nursery:
            while True:
                changed = self._aliases.changed
                await self._follow_aliases()
                while self._unread:
                    nursery.start_soon(self._receive, self._unread.pop(), deliver)
                await changed.wait()

    async def _receive(self, subscription: "ISubscriptionAPI", deliver: Deliver) -> None:
        """Delivers the messages of a topic until we leave it."""
        with suppress(trio.EndOfChannel):
            while True:
                message: Message = await subscription.get()
                author = peer_of(message.from_id)
                if author != self._own:
                    self._tally.gossip_in += 1
                    await deliver(GossipReceived(author, message.data))

    def _objection(self, neighbour: PeerId, message: "Message") -> str:
        """The reason for which a message is dropped before its signature is checked; empty if there is none."""
        if len(message.data) > self._settings.gossip_bytes_max:
            return "announcement too long"
        if len(message.topicIDs) != 1 or message.topicIDs[0] not in self._topics:
            return "announcement on another topic"
        if not self._is_member(neighbour) or not self._is_member(peer_of(message.from_id)):
            return "announcement by a stranger"
        if not self._neighbours.allow(neighbour, trio.current_time()):
            return "too many announcements"
        return ""

    def _validate(self, _: ID, message: "Message") -> bool:
        """After the signature was verified, and once for each message: the author's own budget."""
        author = peer_of(message.from_id)
        if author == self._own or self._authors.allow(author, trio.current_time()):
            return True
        self._tally.dropped["too many announcements"] += 1
        return False

    def _guard(self) -> None:
        """Puts our checks before the library's, and its exceptions behind ours."""
        self._guard_greetings()
        self._guard_messages()
        router = cast(Any, self.router)
        router.send_recent_messages = self._send_recent
        router._get_peers_to_send = self._with_flood(router._get_peers_to_send)
        router.publish = self._noting_spread(router.publish)
        router.gossip_heartbeat = now_and_then(router.gossip_heartbeat)
        for name in ("flush_pending_messages", "on_peer_subscribed"):
            setattr(router, name, self._containing(getattr(router, name)))

    def _guard_greetings(self) -> None:
        """Tells our topic to members alone, and forgets the subscriptions of a peer when its last connection ends."""
        pubsub, router = cast(Any, self.pubsub), cast(Any, self.router)
        greet, graft, forget = pubsub._handle_new_peer, router.on_peer_subscribed, pubsub._forget_all_subscriptions

        async def greet_member(peer: ID) -> None:
            """Strangers are not told our topic, by which they could tell who belongs together."""
            if self._is_member(peer_of(peer.to_bytes())):
                await greet(peer)
            elif peer not in pubsub.peers:
                self._ungreeted.add(peer)

        async def greet_subscriber(peer: ID, topic: str) -> None:
            """Greets a subscriber. One that knows where we speak is a newcomer, which will be a member in a moment."""
            await (greet if topic in self.spoken() else greet_member)(peer)
            await graft(peer, topic)

        def forget_who_left(peer: ID) -> None:
            """A stream that ended with one of several connections is opened anew, and nobody subscribes twice."""
            if not pubsub._peer_is_connected(peer):
                forget(peer)

        pubsub._handle_new_peer, router.on_peer_subscribed = greet_member, greet_subscriber
        pubsub._forget_all_subscriptions = forget_who_left

    def _guard_messages(self) -> None:
        """Takes messages from members alone, and sends them to members alone."""
        pubsub, router = cast(Any, self.pubsub), cast(Any, self.router)
        push, write, handle_rpc = pubsub.push_msg, pubsub.write_msg, router.handle_rpc

        async def push_msg(forwarder: ID, message: "Message") -> None:
            neighbour = peer_of(forwarder.to_bytes())
            if neighbour != self._own and (objection := self._objection(neighbour, message)):
                self._tally.dropped[objection] += 1
                return
            await self._contained(push, forwarder, message)

        async def write_msg(stream: "INetStream", rpc: RPC) -> bool:
            if not self._is_member(peer_of(stream.muxed_conn.peer_id.to_bytes())):
                return True
            return bool(await write(stream, rpc))

        async def handle_rpc_of_member(rpc: RPC, sender: ID) -> None:
            if self._is_member(peer_of(sender.to_bytes())):
                await handle_rpc(rpc, sender)

        pubsub.push_msg, pubsub.write_msg, router.handle_rpc = push_msg, write_msg, handle_rpc_of_member

    async def _send_recent(self, peer: ID, topic: str) -> None:
        """Tells a new subscriber what we announced a moment ago.

        The library would add what all others did, who do the same: of thirty peers that meet, each would hear
        everything thirty times.
        """
        recent, pubsub = cast(Any, self.router).mcache, cast(Any, self.pubsub)
        messages = [recent.get(key) for key in recent.window(topic)]
        own = [message for message in messages if message and peer_of(message.from_id) == self._own]
        if own and (stream := pubsub.peers.get(peer)):
            signed_addresses, _ = cast(Any, gossipsub_module).env_to_send_in_RPC(self._host)
            await pubsub.write_msg(stream, RPC(publish=own, senderRecord=signed_addresses))

    def _noting_spread(self, publish: Callable[..., Any]) -> Callable[..., Any]:
        async def published(forwarder: ID, message: "Message") -> None:
            self._is_everywhere = self._was_told_to_all(message)  # for `chosen` below, which runs before any wait
            await publish(forwarder, message)

        return published

    def _was_told_to_all(self, message: "Message") -> bool:
        """Has everybody around us got a sign of life from its author? So it is if we have the same neighbours, as in a
        full mesh. Events and renewed leases are passed on all the same: a connection may have ended unnoticed."""
        try:
            announcement = decode_announcement_untrusted(message.data)
        except BadMessage:
            return False  # a later release may know it
        if announcement.events or announcement.claims or not announcement.company:
            return False
        around = {self._own, *(peer_of(peer.to_bytes()) for peer in self._host.get_connected_peers())}
        members = [peer for peer in around if self._is_member(peer)]
        return len(members) <= FLOODED_MAX and announcement.company == company_of(members)

    def _with_flood(self, choose: Callable[..., Iterable[ID]]) -> Callable[..., Iterable[ID]]:
        """Our own announcements go to every subscriber and not to the mesh alone, as gossipsub 1.1 advises.

        One hop less, and nothing is lost on a peer that has subscribed and is not yet grafted. What all others have
        from its author we need not pass on: else each peer would get each message seven times.
        """

        def chosen(topics: Iterable[str], msg_forwarder: ID, origin: ID, msg_id: bytes | None = None) -> set[ID]:
            topics = tuple(topics)
            peers = set(choose(topics, msg_forwarder=msg_forwarder, origin=origin, msg_id=msg_id))
            if peer_of(msg_forwarder.to_bytes()) == self._own:
                for topic in topics:
                    peers.update(islice(self.pubsub.peer_topics.get(topic, ()), FLOODED_MAX))
                return peers
            return set() if self._is_everywhere else peers

        return chosen

    def _containing(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def contained(*arguments: object) -> None:
            await self._contained(function, *arguments)

        return contained

    async def _contained(self, function: Callable[..., Any], *arguments: object) -> None:
        try:
            await function(*arguments)
        except Exception as error:  # noqa: BLE001 - a message can make the library raise anything
            log.debug("announcement handler failed", reason=repr(error))
            self._tally.dropped["broken announcement"] += 1
