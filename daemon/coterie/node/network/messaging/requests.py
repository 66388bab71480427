"""Opens a stream that starts with a request, in as few round trips as the peer allows."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import open_stream, reset_stream, write
from coterie.node.network.settings import NetworkSettings

if TYPE_CHECKING:
    from libp2p.abc import INetStream


async def open_with_request(
    link: Link, protocols: Sequence[str], request: bytes, settings: NetworkSettings
) -> "INetStream":
    """Open a stream with the first of `protocols` that the peer supports, and send `request`.

    Once the peer has accepted the first protocol, the request no longer waits for the negotiation. Raise StreamBroken
    on failure.
    """
    protocol, *older = protocols
    if protocol in link.protocols:
        return await open_stream(link.connection, protocol, settings.stream_open_timeout_s, early_data=request)
    stream = await open_stream(link.connection, protocol, settings.stream_open_timeout_s, older=older)
    link.protocols.add(str(stream.get_protocol()))
    await write_or_reset(stream, request, settings.write_timeout_s)
    return stream


async def write_or_reset(stream: "INetStream", request: bytes, timeout_s: float) -> None:
    """Write a request. On failure, reset the stream and raise StreamBroken."""
    try:
        await write(stream, request, timeout_s)
    except BaseException:  # Includes cancellation: the caller does not own the stream yet.
        await reset_stream(stream)
        raise
