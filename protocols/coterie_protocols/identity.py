"""Ed25519 identities: libp2p peer ids, signing, and verification, which always uses libsodium through PyNaCl.

A peer id is the base58 encoding of the identity multihash of the protobuf-encoded public key, so for Ed25519 it
contains the key itself. See github.com/libp2p/specs/blob/master/peer-ids.
"""

from functools import lru_cache

import base58
from nacl.exceptions import BadSignatureError
from nacl.public import PrivateKey, PublicKey
from nacl.signing import SigningKey as _NaclKey
from nacl.signing import VerifyKey

from coterie_protocols.errors import BadMessage
from coterie_protocols.names import PeerId as PeerId

SIGNATURE_BYTES = 64
_PREFIX = bytes.fromhex("002408011220")  # identity multihash, 36 bytes; protobuf {type: Ed25519, data: 32 bytes}
PEER_LABEL_PREFIX = "12d3koow"
"""That prefix makes every peer id begin with these characters, which a label has in lower case."""

# The points of small order (RFC 7748, section 7, as listed in libsodium's ref10). Anyone can forge signatures for such
# a key, and verifiers disagree on whether to accept them.
_SMALL_ORDER = frozenset(
    bytes.fromhex(text)
    for text in (
        "0100000000000000000000000000000000000000000000000000000000000000",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "0000000000000000000000000000000000000000000000000000000000000080",
        "0000000000000000000000000000000000000000000000000000000000000000",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
        "0100000000000000000000000000000000000000000000000000000000000080",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
        "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
    )
)


class SigningKey:
    """A peer's Ed25519 private key, derived from a 32-byte seed."""

    __slots__ = ("_key", "peer_id", "seed")

    def __init__(self, seed: bytes) -> None:
        self._key = _NaclKey(seed)
        self.seed = seed
        self.peer_id = peer_id_from_public_key(bytes(self._key.verify_key))

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of `message`."""
        return self._key.sign(message).signature

    def derive_decryption_key(self) -> PrivateKey:
        """Return the Curve25519 form of this key, which decrypts data sealed for this peer."""
        return self._key.to_curve25519_private_key()

    def __repr__(self) -> str:
        return f"SigningKey({self.peer_id})"


def peer_id_from_public_key(public_key: bytes) -> PeerId:
    """Return the libp2p peer id of a 32-byte Ed25519 public key."""
    return PeerId(base58.b58encode(_PREFIX + public_key).decode())


@lru_cache(maxsize=4096)
def _parse_verify_key(peer: str) -> VerifyKey:
    try:
        raw = base58.b58decode(peer)
    except ValueError:
        raise BadMessage("not a peer id") from None
    key = raw[len(_PREFIX) :]
    if len(key) != 32 or not raw.startswith(_PREFIX) or peer_id_from_public_key(key) != peer:
        raise BadMessage("not the peer id of an Ed25519 key")
    if key in _SMALL_ORDER:
        raise BadMessage("the peer id contains a key of small order")
    return VerifyKey(key)


def derive_encryption_key(peer: PeerId) -> PublicKey:
    """Return the peer's Curve25519 public key. Only that peer can decrypt data sealed with it."""
    return _parse_verify_key(peer).to_curve25519_public_key()


def decode_peer_id_untrusted(value: object) -> PeerId:
    """Return `value` as a peer id. Raise BadMessage if it is not a valid one."""
    if not isinstance(value, str) or not 40 <= len(value) <= 60:
        raise BadMessage("not a peer id")
    _parse_verify_key(value)
    return PeerId(value)


def verify_untrusted(peer: PeerId, message: bytes, signature: bytes) -> None:
    """Raise BadMessage unless `signature` is a valid signature of `message` by `peer`."""
    key = _parse_verify_key(peer)
    try:
        key.verify(message, signature)
    except (BadSignatureError, ValueError):
        raise BadMessage(f"not signed by {peer}") from None
