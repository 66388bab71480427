"""Protocol negotiation in one round trip: https://github.com/multiformats/multistream-select

The header cannot be rejected, so the first proposal is sent with it, as in go-libp2p. py-libp2p waits for separate
responses to the header and the proposal, which takes four round trips per connection and two per stream.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio
from libp2p.exceptions import BaseLibp2pError
from libp2p.protocol_muxer.exceptions import (
    MultiselectClientError,
    MultiselectCommunicatorError,
    ProtocolNotSupportedError,
)
from libp2p.protocol_muxer.multiselect_client import DEFAULT_NEGOTIATE_TIMEOUT, MultiselectClient
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.utils import encode_delim
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from coterie.system.patches import overrides

if TYPE_CHECKING:
    from libp2p.abc import IMultiselectCommunicator
    from libp2p.custom_types import TProtocol

MULTISTREAM_HEADER: Final = "/multistream/1.0.0"
NOT_AVAILABLE: Final = "na"
LINE_BYTES_MAX: Final = 255


class _BoundedCommunicator(MultiselectCommunicator):
    """py-libp2p's own reads as many bytes as the peer announces."""

    @overrides(MultiselectCommunicator)
    async def read(self) -> str:
        try:
            line = await read_varint_prefixed_bytes_limited(self.read_writer, LINE_BYTES_MAX)
        except BaseLibp2pError as error:
            raise MultiselectCommunicatorError(f"cannot read the response: {error}") from error
        if not line.endswith(b"\n"):
            raise MultiselectCommunicatorError("the response does not end with a newline")
        return line[:-1].decode()


class LazyMultiselectClient(MultiselectClient):
    """A replacement for py-libp2p's client that pipelines the first proposal, and limits the size of responses."""

    def __init__(self, early_data: bytes = b"") -> None:
        """`early_data` follows the first proposal. A peer that rejects the proposal would read it as another one."""
        super().__init__()
        self._early_data = early_data

    @overrides(MultiselectClient)
    async def select_one_of(
        self,
        protocols: "Sequence[TProtocol]",
        communicator: "IMultiselectCommunicator",
        negotiate_timeout: float = DEFAULT_NEGOTIATE_TIMEOUT,
    ) -> "TProtocol":
        """Return the first of `protocols` that the peer supports. Raise MultiselectClientError on failure."""
        assert isinstance(communicator, MultiselectCommunicator)
        communicator = _BoundedCommunicator(communicator.read_writer)
        try:
            with trio.fail_after(negotiate_timeout):
                if await _send_header_and_proposal(communicator, protocols[0], self._early_data):
                    return protocols[0]
                for protocol in protocols[1:]:
                    try:
                        return await self.try_select(communicator, protocol)
                    except ProtocolNotSupportedError:
                        continue
        except (MultiselectCommunicatorError, UnicodeDecodeError) as error:
            raise MultiselectClientError(str(error)) from error
        except trio.TooSlowError:
            raise MultiselectClientError(f"no response within {negotiate_timeout:g} s") from None
        raise MultiselectClientError(f"no protocol in common: {', '.join(map(str, protocols))}")


async def _send_header_and_proposal(
    communicator: MultiselectCommunicator, first: "TProtocol", early_data: bytes
) -> bool:
    """Send the header and propose `first`. Return whether the peer accepts it."""
    payload = b"".join(encode_delim(line.encode()) for line in (MULTISTREAM_HEADER, str(first)))
    try:
        await communicator.read_writer.write(payload + early_data)
    except Exception as error:  # py-libp2p raises many unrelated types.
        raise MultiselectCommunicatorError("the connection closed") from error
    if (header := await communicator.read()) != MULTISTREAM_HEADER:
        raise MultiselectClientError(f"invalid multistream header: {header!r}")
    response = await communicator.read()
    if response not in (str(first), NOT_AVAILABLE):
        raise MultiselectClientError(f"unexpected response {response!r} to the proposal {first}")
    return response == str(first)
