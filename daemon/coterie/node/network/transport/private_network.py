"""Private networks, in which a peer without the pre-shared key cannot start a handshake.

The format and cipher are Kubo's, so IPFS nodes can take part: https://github.com/libp2p/specs/tree/master/pnet

Each side sends a 24-byte nonce and encrypts everything after it with XSalsa20. py-libp2p's implementation uses an
8-byte nonce and Salsa20, which no other implementation supports. This layer only hides the peers' identities. Noise,
above it, provides confidentiality and authentication.
"""

import os
import struct
from typing import Final

from Crypto.Cipher import Salsa20
from libp2p.abc import IRawConnection
from libp2p.io.exceptions import IOException
from libp2p.network.connection.exceptions import RawConnError
from libp2p.network.connection.raw_connection import RawConnection

from coterie.node.network.transport.throttling import MULTISTREAM_PREAMBLE, WrongNetworkKey, match_preamble

NONCE_BYTES: Final = 24
_CONSTANTS: Final = struct.unpack("<4I", b"expand 32-byte k")
_WORD: Final = 0xFFFFFFFF
_QUARTERS: Final = (
    *((0, 4, 8, 12), (5, 9, 13, 1), (10, 14, 2, 6), (15, 3, 7, 11)),
    *((0, 1, 2, 3), (5, 6, 7, 4), (10, 11, 8, 9), (15, 12, 13, 14)),
)


CLOSED_EARLY_MESSAGE: Final = (
    "the peer closed the connection immediately; check that it has the same network key (swarm.key)"
)
KEY_MISMATCH_REASON: Final = "another network key"
"""The reason under which key mismatches are counted."""


class PrivateConnection(RawConnection):
    """A raw connection encrypted with the network key. Supports one reader task and one writer task."""

    def __init__(self, conn: IRawConnection, key: bytes) -> None:
        super().__init__(conn, conn.is_initiator, conn.get_connection_type())
        self._key = key
        self._inbound: Salsa20.Salsa20Cipher | None = None
        self._outbound: Salsa20.Salsa20Cipher | None = None
        self._expected = MULTISTREAM_PREAMBLE

    async def write(self, data: bytes) -> None:
        """Encrypt and write `data`. The first write is preceded by the nonce."""
        start = b""
        if self._outbound is None:
            start = os.urandom(NONCE_BYTES)
            self._outbound = create_xsalsa20(self._key, start)
        await super().write(start + self._outbound.encrypt(data))

    async def read(self, n: int | None = None) -> bytes:
        """Read and decrypt. Raise WrongNetworkKey as soon as a key mismatch is detected."""
        if not self._expected:
            return self._decrypt(await super().read(n))
        try:
            if self._inbound is None:
                self._inbound = create_xsalsa20(self._key, await self._read_nonce())
            data = self._decrypt(await super().read(n))
        except WrongNetworkKey:
            raise
        except (IOException, RawConnError):
            raise WrongNetworkKey(CLOSED_EARLY_MESSAGE) from None
        self._expected = match_preamble(self._expected, data, "the peer has a different network key (swarm.key)")
        return data

    def _decrypt(self, data: bytes) -> bytes:
        assert self._inbound is not None
        return self._inbound.decrypt(data)

    async def _read_nonce(self) -> bytes:
        nonce = bytearray()
        while len(nonce) < NONCE_BYTES:
            data = await super().read(NONCE_BYTES - len(nonce))
            if not data:
                raise WrongNetworkKey(CLOSED_EARLY_MESSAGE)
            nonce += data
            if nonce.startswith(MULTISTREAM_PREAMBLE):
                raise WrongNetworkKey("the peer has no network key (swarm.key), but this machine has one")
        return bytes(nonce)


def create_xsalsa20(key: bytes, nonce: bytes) -> Salsa20.Salsa20Cipher:
    """Create an XSalsa20 cipher (Bernstein, "Extending the Salsa20 nonce", 2011)."""
    return Salsa20.new(key=_hsalsa20(key, nonce[:16]), nonce=nonce[16:])


def _hsalsa20(key: bytes, nonce: bytes) -> bytes:
    secret, public = struct.unpack("<8I", key), struct.unpack("<4I", nonce)
    state = [
        *(_CONSTANTS[0], *secret[:4]),
        *(_CONSTANTS[1], *public),
        *(_CONSTANTS[2], *secret[4:]),
        _CONSTANTS[3],
    ]
    for _ in range(10):
        for quarter in _QUARTERS:
            _quarter_round(state, *quarter)
    return struct.pack("<8I", *(state[index] for index in (0, 5, 10, 15, 6, 7, 8, 9)))


def _quarter_round(state: list[int], a: int, b: int, c: int, d: int) -> None:
    """Apply the Salsa20 quarter round."""
    for target, left, right, bits in ((b, a, d, 7), (c, b, a, 9), (d, c, b, 13), (a, d, c, 18)):
        total = (state[left] + state[right]) & _WORD
        state[target] ^= (total << bits | total >> 32 - bits) & _WORD
