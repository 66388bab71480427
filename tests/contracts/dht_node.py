"""A minimal DHT node for tests."""

from collections import defaultdict
from typing import TYPE_CHECKING

from contracts.hostile_peer import register_protocol
from coterie.node.network.addresses import PeerInfo
from coterie.node.network.discovery.dht import PROTOCOL
from coterie.node.network.discovery.kademlia import (
    MESSAGE_BYTES_MAX,
    KadKind,
    KadMessage,
    decode_kad_untrusted,
    encode_kad,
)
from coterie.node.network.messaging.framing import MessageReader
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.host.basic_host import BasicHost


class DhtNode:
    """Stores provider records with their announced addresses, like Kubo 0.30 and later. It has no routing table."""

    def __init__(self, host: "BasicHost", protocol: str = PROTOCOL) -> None:
        self.requests: list[KadMessage] = []
        self._providers: dict[bytes, dict[PeerId, PeerInfo]] = defaultdict(dict)
        register_protocol(host, protocol, self._handle_stream)

    def keys(self, kind: KadKind) -> set[bytes]:
        """Return the keys of the received requests of this kind."""
        return {request.key for request in self.requests if request.kind is kind}

    def reply(self, request: KadMessage) -> KadMessage:
        """Return the response to a request."""
        return KadMessage(request.kind, request.key, providers=tuple(self._providers[request.key].values()))

    async def _handle_stream(self, stream: "INetStream") -> None:
        reader = MessageReader(stream, MESSAGE_BYTES_MAX, 5.0)
        while data := await reader.read_frame():
            request = decode_kad_untrusted(data)
            self.requests.append(request)
            if request.kind is KadKind.ADD_PROVIDER:
                self._providers[request.key].update({provider.peer: provider for provider in request.providers})
            else:
                await stream.write(encode_kad(self.reply(request)))
        await stream.close()
