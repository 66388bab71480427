"""Encrypts a file of any size for one machine. See SPEC.md section 7.13.

The first line has a single-use key, which is sealed as the secrets of a run are. The rest is a
`crypto_secretstream_xchacha20poly1305` of libsodium under that key.
"""

import os
from collections.abc import Callable
from typing import IO, Final

from nacl import bindings
from nacl.exceptions import CryptoError

from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, ScopedValues, seal

SEALED_KEY_CHARS_MAX: Final = 4096
_AUTHOR: Final = PeerId("coterie/sealed-file/1")
"""Takes the place of a run's submitter. No machine has this ID, so a run's secrets cannot pass for a file's key."""
_MESSAGE_BYTES: Final = 1024**2
_MORE: Final = bindings.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
_FINAL: Final = bindings.crypto_secretstream_xchacha20poly1305_TAG_FINAL


def seal_file(content: IO[bytes], sealed: IO[bytes], recipient: str) -> None:
    key = bindings.crypto_secretstream_xchacha20poly1305_keygen()
    sealed_key = seal({"": {"key": key.hex()}}, _AUTHOR, [PeerId(recipient)], os.urandom(RANDOM_BYTES))
    sealed.write(sealed_key.encode() + b"\n")
    state = bindings.crypto_secretstream_xchacha20poly1305_state()
    sealed.write(bindings.crypto_secretstream_xchacha20poly1305_init_push(state, key))
    tag = _MORE
    while tag != _FINAL:
        message = content.read(_MESSAGE_BYTES)
        tag = _MORE if len(message) == _MESSAGE_BYTES else _FINAL
        sealed.write(bindings.crypto_secretstream_xchacha20poly1305_push(state, message, tag=tag))


def open_key_untrusted(sealed_key: str, open_sealed: Callable[[str, PeerId], ScopedValues]) -> str:
    """Return the key in a file's first line. This needs the machine's own key. Raise NotARecipient or BadMessage."""
    return open_sealed(sealed_key, _AUTHOR).get("", {}).get("key", "")


def open_file_untrusted(sealed: IO[bytes], content: IO[bytes], open_key: Callable[[str], str]) -> None:
    """`open_key` has the daemon call `open_key_untrusted`. Raise BadMessage, or as that function does."""
    state = bindings.crypto_secretstream_xchacha20poly1305_state()
    try:
        key = bytes.fromhex(open_key(sealed.readline(SEALED_KEY_CHARS_MAX).decode()))
        header = sealed.read(bindings.crypto_secretstream_xchacha20poly1305_HEADERBYTES)
        bindings.crypto_secretstream_xchacha20poly1305_init_pull(state, header, key)
        tag = _MORE
        while tag != _FINAL:
            ciphertext = sealed.read(_MESSAGE_BYTES + bindings.crypto_secretstream_xchacha20poly1305_ABYTES)
            message, tag = bindings.crypto_secretstream_xchacha20poly1305_pull(state, ciphertext)
            content.write(message)
    except (CryptoError, ValueError):
        raise BadMessage("an encrypted file is truncated or altered") from None
