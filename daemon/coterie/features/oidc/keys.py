"""A signer's private keys, and the formats in which verifiers read the public ones.

The keys are RSA keys, because AWS, Google Cloud and Azure do not accept the members' Ed25519 keys.
"""

import hashlib
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.utils import from_base64url_uint, to_base64url_uint

from coterie.system.disk import translate_disk_errors, write_file_durably
from coterie_protocols.errors import UserError

ALGORITHM: Final = "RS256"
_KEY_BITS: Final = 2048
_EXPONENT: Final = 65537
_KEY_ID_CHARS: Final = 16


@dataclass(frozen=True, slots=True)
class KeyFile:
    """A JSON object that maps the modulus of each key to the private key in PEM format."""

    path: Path

    def read(self) -> dict[str, str]:
        """Return the keys, or none if there is no file. Raise UserError if it is invalid or other users can read it."""
        with translate_disk_errors(self.path):
            if not self.path.exists():
                return {}
            if self.path.stat().st_mode & 0o077:
                raise UserError(
                    f"other users have access to {self.path}",
                    "run `chmod 600` on it; if they may have read it, run `coterie oidc --disable` instead",
                )
            data = self.path.read_bytes()
        try:
            return {modulus: str(pem) for modulus, pem in json.loads(data).items()}
        except (ValueError, AttributeError):
            raise UserError(f"{self.path} is damaged", "run `coterie oidc --disable`, and enable it again") from None

    def add_key(self) -> str:
        """Generate and save a key, and return its modulus. This blocks for up to a second."""
        keys, key = self.read(), rsa.generate_private_key(_EXPONENT, _KEY_BITS)
        modulus = to_base64url_uint(key.public_key().public_numbers().n).decode()
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        self._write({**keys, modulus: pem.decode()})
        return modulus

    def keep_only(self, moduli: Collection[str]) -> None:
        """Delete all other keys."""
        self._write({modulus: pem for modulus, pem in self.read().items() if modulus in moduli})

    def delete(self) -> None:
        with translate_disk_errors(self.path):
            self.path.unlink(missing_ok=True)

    def sign(self, claims: Mapping[str, str | int], modulus: str) -> str:
        """Return a JSON Web Token. Raise UserError if the file lacks the key."""
        try:
            # Validating the key, which this machine generated, would block the daemon for longer than signing does.
            key = serialization.load_pem_private_key(
                self.read()[modulus].encode(), None, unsafe_skip_rsa_key_validation=True
            )
        except (KeyError, ValueError):
            raise UserError("it has lost its signing key", "run `coterie oidc --enable` on it") from None
        assert isinstance(key, rsa.RSAPrivateKey), "the file has only keys that `add_key` generated"
        return jwt.encode(dict(claims), key, ALGORITHM, headers={"kid": get_key_id(modulus)})

    def _write(self, keys: Mapping[str, str]) -> None:
        with translate_disk_errors(self.path):
            write_file_durably(self.path, json.dumps(keys).encode())


def get_key_id(modulus: str) -> str:
    return hashlib.sha256(modulus.encode()).hexdigest()[:_KEY_ID_CHARS]


def build_web_key(modulus: str) -> dict[str, str]:
    """Return a public key as a JSON Web Key."""
    exponent = to_base64url_uint(_EXPONENT).decode()
    return {"kty": "RSA", "use": "sig", "alg": ALGORITHM, "kid": get_key_id(modulus), "n": modulus, "e": exponent}


def build_public_pem(modulus: str) -> str:
    """Return a public key in PEM format. Raise ValueError if the modulus is invalid."""
    key = rsa.RSAPublicNumbers(_EXPONENT, from_base64url_uint(modulus)).public_key()
    return key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
