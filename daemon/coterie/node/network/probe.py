"""Checks whether a libp2p peer answers at an address, without starting a host."""

from typing import Final

import trio
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_noise_key_pair
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport

from coterie.node.network.addresses import split_multiaddr
from coterie.node.network.bootstrap.methods import DiscoveryError as DiscoveryError
from coterie.node.network.bootstrap.methods import DnsaddrResolver
from coterie.node.network.messaging.multistream import LazyMultiselectClient

HOST_PROTOCOLS: Final = ("ip4", "ip6", "dns", "dns4", "dns6")


async def probe_peer(address: str) -> None:
    """Negotiate Noise with the peer at a TCP or /dnsaddr multiaddr, and verify its ID if the address has one.

    Raise DiscoveryError if that fails. The caller limits the duration.
    """
    errors: list[str] = []
    is_dnsaddr = address.startswith("/dnsaddr/") and "/p2p/" in address
    for resolved in await DnsaddrResolver(None).resolve(address) if is_dnsaddr else (address,):
        match split_multiaddr(resolved):
            case [protocol, host, "tcp", port, *suffix] if (
                protocol in HOST_PROTOCOLS and port.isdecimal() and _is_peer_suffix(suffix)
            ):
                try:
                    return await _handshake(host, int(port), suffix[-1] if suffix else "")
                except DiscoveryError as error:
                    errors.append(str(error))
    raise DiscoveryError("; ".join(errors) or f"{address!r} is not of the form /ip4/HOST/tcp/PORT/p2p/ID")


def _is_peer_suffix(parts: list[str]) -> bool:
    return not parts or (len(parts) == 2 and parts[0] in ("p2p", "ipfs"))


async def _handshake(host: str, port: int, peer: str) -> None:
    try:
        stream = await trio.open_tcp_stream(host, port)
    except (OSError, OverflowError, UnicodeError) as error:
        raise DiscoveryError(f"cannot connect: {error.__cause__ or error}") from error
    problem = "the port is open, but no libp2p peer answers"
    async with stream:
        try:
            connection = RawConnection(TrioTCPStream(stream), True)
            await LazyMultiselectClient().select_one_of([NOISE], MultiselectCommunicator(connection))
            problem = f"a libp2p peer answers, but it did not prove that it is {peer}"
            if peer:
                noise = NoiseTransport(create_new_key_pair(), noise_privkey=create_noise_key_pair().private_key)
                await noise.secure_outbound(connection, ID.from_base58(peer))
        except Exception as error:  # py-libp2p has no common base class for the errors that a remote can cause
            raise DiscoveryError(problem) from error
