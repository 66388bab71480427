"""The `/ipfs/id/1.0.0` handler: https://github.com/libp2p/specs/tree/master/identify

py-libp2p's handler reveals all addresses and protocols to every peer, and signs them on each request.
"""

from collections.abc import Iterable
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from libp2p.host.basic_host import BasicHost
from libp2p.identity.identify.pb.identify_pb2 import Identify as Message

from coterie.node.network.addresses import Multiaddr, extract_ip, is_global
from coterie.node.network.host.gating import TrustLookup, is_advertised
from coterie.node.network.host.inbound_streams import get_remote_peer
from coterie.node.network.messaging.framing import write_message
from coterie.node.network.settings import NetworkSettings

if TYPE_CHECKING:
    from libp2p.abc import INetStream

PROTOCOL_VERSION: Final = "ipfs/0.1.0"
AGENT: Final = "py-libp2p"
"""The agent version. It names only the library, so that outsiders cannot identify the program."""
WRITE_TIMEOUT_S: Final = 5.0


class IdentifyHandler:
    """Responds with the addresses and protocols that the requester may see."""

    def __init__(self, host: BasicHost, settings: NetworkSettings, get_trust: TrustLookup) -> None:
        self._host = host
        self._settings = settings
        self._get_trust = get_trust
        self._key = host.get_public_key().serialize()

    async def handle_stream(self, stream: "INetStream") -> None:
        """Write the identify message. Raise StreamBroken on failure."""
        remote = stream.get_remote_address()
        peer = get_remote_peer(stream)
        trust = self._get_trust(peer)
        protocols = [str(protocol) for protocol in self._host.multiselect.handlers if protocol is not None]
        message = Message(
            protocol_version=PROTOCOL_VERSION,
            agent_version=AGENT,
            public_key=self._key,
            listen_addrs=[address.to_bytes() for address in self._get_addresses(remote[0] if remote else "")],
            observed_addr=_build_multiaddr(*remote).to_bytes() if remote else None,
            protocols=[protocol for protocol in protocols if is_advertised(protocol, peer, trust, self._settings)],
        )
        await write_message(stream, message, WRITE_TIMEOUT_S)

    def _get_addresses(self, requester: str) -> list[Multiaddr]:
        announced = (str(address).removesuffix(f"/p2p/{self._host.get_id()}") for address in self._host.get_addrs())
        return [Multiaddr(text) for text in filter_for_requester(announced, requester)]


def _build_multiaddr(host: str, port: int) -> Multiaddr:
    host = host.removeprefix("::ffff:")
    return Multiaddr(f"/{'ip6' if ':' in host else 'ip4'}/{host}/tcp/{port}")


def filter_for_requester(addresses: Iterable[str], requester: str) -> list[str]:
    """Return the addresses that are useful to a peer at the IP address `requester`.

    As in go-libp2p, a peer on this machine gets all addresses, a peer on the local network gets all but loopback, and
    any other peer, or one without an IP address, gets only global ones.
    """
    host = ip_address(requester) if requester else None
    if host is not None and host.is_loopback:
        return list(addresses)
    parsed = ((text, extract_ip(text)) for text in addresses)
    if host is None or is_global(host):
        return [text for text, ip in parsed if ip is None or is_global(ip)]
    return [text for text, ip in parsed if ip is None or not ip.is_loopback]
