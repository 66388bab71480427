"""Seal (encrypt) the secrets of a run so that only the peers that may run it can read them.

The secrets are encrypted once with a single-use key, and that key is sealed for each recipient. A recipient's public
key is its peer key, converted from Ed25519 to Curve25519. Both constructions come from libsodium: `crypto_secretbox`
(XSalsa20 and Poly1305) and `crypto_box_seal`. SPEC.md section 11 defines the format, and `vectors/sealed.json` has test
vectors.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from hashlib import blake2b
from typing import Final

from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, SealedBox
from nacl.secret import SecretBox

from coterie_protocols.errors import BadMessage, NotARecipient, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, SigningKey, derive_encryption_key

ScopedValues = Mapping[str, Mapping[str, str]]
"""Values by environment and then by name. The environment "" applies to all jobs."""

RANDOM_BYTES: Final = 32 + 24 + 32
SEALED_CHARS_MAX: Final = 8 * 1024 * 1024
PADDED_TO_BYTES: Final = 1024
SCOPES_MAX: Final = 1024
NAMES_MAX: Final = 1024
RECIPIENTS_MAX: Final = 16_384


def seal(
    values: ScopedValues, submitter: PeerId, recipients: Collection[PeerId], random: bytes, *, lists_names: bool = False
) -> str:
    """Encrypt `values` so that only `recipients` can decrypt them. Raise UserError if the result is too large.

    `random` must be RANDOM_BYTES random bytes that are never used for anything else. The plaintext includes the
    submitter, so that another peer cannot reuse the sealed secrets in a different run. With `lists_names`, anyone can
    read the names of the values.
    """
    if len(random) != RANDOM_BYTES:
        raise ValueError(f"sealing requires {RANDOM_BYTES} random bytes")
    key, nonce, ephemeral = random[:32], random[32:56], PrivateKey(random[56:])
    plaintext = _encode_canonical(
        {"by": submitter, "values": {scope: dict(entries) for scope, entries in values.items()}}
    )
    plaintext += b" " * (-len(plaintext) % PADDED_TO_BYTES)  # padding hides the length of short secrets
    keys = {peer: _encode_base64(_seal_key(key, peer, ephemeral)) for peer in sorted(recipients)}
    document: dict[str, object] = {"box": _encode_base64(SecretBox(key).encrypt(plaintext, nonce)), "keys": keys}
    if lists_names:
        document["names"] = {scope: sorted(entries) for scope, entries in values.items()}
    sealed = _encode_canonical(document).decode()
    if len(sealed) > SEALED_CHARS_MAX:
        message = f"the run's sealed secrets are {len(sealed)} characters long; the limit is {SEALED_CHARS_MAX}"
        raise UserError(message, "use fewer secrets in the workflow, or store large files elsewhere")
    return sealed


def open_sealed_untrusted(sealed: str, submitter: PeerId, key: SigningKey) -> ScopedValues:
    """Decrypt the values that `submitter` sealed for the owner of `key`.

    Raise NotARecipient if they were sealed only for other peers, and BadMessage if they are invalid.
    """
    if len(sealed) > SEALED_CHARS_MAX:
        raise BadMessage(f"sealed secrets: longer than {SEALED_CHARS_MAX} characters")
    fields = Fields(_load_json(sealed), "sealed")
    sealed_key = fields.string_map("keys", RECIPIENTS_MAX, 256).get(key.peer_id)
    if sealed_key is None:
        raise NotARecipient(
            "the secrets of this run were sealed for other peers", "one of those peers will execute the run"
        )
    try:
        content_key = SealedBox(key.derive_decryption_key()).decrypt(_decode_base64(sealed_key))
        plaintext = SecretBox(content_key).decrypt(_decode_base64(fields.text("box", SEALED_CHARS_MAX)))
    except (CryptoError, ValueError, TypeError):
        raise BadMessage("sealed secrets: decryption failed") from None
    fields = Fields(_load_json(plaintext), "secrets")
    if fields.text("by") != submitter:
        raise BadMessage("sealed secrets: not sealed by the peer that submitted the run")
    return fields.mapping("values", SCOPES_MAX, _parse_values)


def parse_recipients_untrusted(sealed: str) -> frozenset[str]:
    """Return the ids of the peers for which the secrets were sealed. Raise BadMessage if the data is invalid."""
    return frozenset(Fields(_load_json(sealed), "sealed").string_map("keys", RECIPIENTS_MAX, 256))


def parse_names_untrusted(sealed: str) -> Mapping[str, tuple[str, ...]] | None:
    """Return the names of the sealed values by environment, or None if they are not listed. May raise BadMessage."""
    fields = Fields(_load_json(sealed), "sealed")
    return fields.mapping("names", SCOPES_MAX, _parse_names) if fields.has("names") else None


def _parse_names(value: object) -> tuple[str, ...]:
    return Fields({"names": value}, "sealed").strings("names", NAMES_MAX)


def _parse_values(value: object) -> Mapping[str, str]:
    return Fields({"names": value}, "secrets").string_map("names", NAMES_MAX, SEALED_CHARS_MAX)


def _seal_key(key: bytes, peer: PeerId, ephemeral: PrivateKey) -> bytes:
    """Seal a key like `crypto_box_seal`, but with an ephemeral key that the caller supplies."""
    recipient_key = derive_encryption_key(peer)
    ephemeral_public = bytes(ephemeral.public_key)
    nonce = blake2b(ephemeral_public + bytes(recipient_key), digest_size=Box.NONCE_SIZE).digest()
    return ephemeral_public + Box(ephemeral, recipient_key).encrypt(key, nonce).ciphertext


def _encode_canonical(value: object) -> bytes:
    return json.dumps(value, sort_keys=True, ensure_ascii=True, separators=(",", ":")).encode()


def _load_json(text: str | bytes) -> object:
    try:
        value: object = json.loads(text)
    except (ValueError, RecursionError):
        raise BadMessage("sealed secrets: invalid JSON") from None
    return value


def _encode_base64(data: bytes) -> str:
    return b64encode(data).decode()


def _decode_base64(text: str) -> bytes:
    return b64decode(text, validate=True)
