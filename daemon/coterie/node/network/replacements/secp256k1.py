"""Replaces `libp2p.crypto.secp256k1` with an implementation that uses cryptography instead of coincurve.

Members use Ed25519 keys, but IPFS nodes and relays may identify themselves with secp256k1 keys. libp2p's peer ID
specification defines the formats: a compressed public point, and a DER-encoded ECDSA signature over SHA-256.
"""

from typing import Final, Self

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature, encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from libp2p.crypto.keys import KeyPair, KeyType, PrivateKey, PublicKey

_GROUP_ORDER: Final = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
_SECRET_BYTES: Final = 32


class Secp256k1PublicKey(PublicKey):
    """A secp256k1 public key."""

    def __init__(self, key: ec.EllipticCurvePublicKey) -> None:
        self._key = key

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Decode a point. Raise ValueError if it is not on the curve."""
        return cls(ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256K1(), data))

    def to_bytes(self) -> bytes:
        return self._key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint)

    def get_type(self) -> KeyType:
        return KeyType.Secp256k1

    def verify(self, data: bytes, signature: bytes) -> bool:
        try:
            self._key.verify(signature, data, ec.ECDSA(SHA256()))
        except InvalidSignature:
            return False
        return True


class Secp256k1PrivateKey(PrivateKey):
    """A secp256k1 private key."""

    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        self._key = key

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Decode a big-endian secret. Raise ValueError if it is out of range."""
        return cls(ec.derive_private_key(int.from_bytes(data), ec.SECP256K1()))

    def to_bytes(self) -> bytes:
        return self._key.private_numbers().private_value.to_bytes(_SECRET_BYTES)

    def get_type(self) -> KeyType:
        return KeyType.Secp256k1

    def sign(self, data: bytes) -> bytes:
        r, s = decode_dss_signature(self._key.sign(data, ec.ECDSA(SHA256())))
        return encode_dss_signature(r, min(s, _GROUP_ORDER - s))  # libsecp256k1 accepts only the lower value of s

    def get_public_key(self) -> PublicKey:
        return Secp256k1PublicKey(self._key.public_key())


def create_new_key_pair(secret: bytes | None = None) -> KeyPair:
    """Return the key pair for `secret`, or a random key pair."""
    key = (
        Secp256k1PrivateKey(ec.generate_private_key(ec.SECP256K1()))
        if secret is None
        else Secp256k1PrivateKey.from_bytes(secret)
    )
    return KeyPair(key, key.get_public_key())
