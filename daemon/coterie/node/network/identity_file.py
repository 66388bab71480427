"""The peer's private key file, in libp2p's format: a protobuf of the key type and key bytes.

py-libp2p stores the 32-byte seed. go-libp2p and the specification
(github.com/libp2p/specs/blob/master/peer-ids/peer-ids.md#keys) store 64 bytes: the seed and the public key. This module
writes the first form and reads both. It avoids importing libp2p, which takes half a second, because `coterie init` also
uses it.
"""

import os
import stat
from pathlib import Path
from tempfile import mkstemp
from typing import Final

from nacl.signing import SigningKey as NaclKey

from coterie.system.disk import DISK_FULL_ERRNOS, LOST_IDENTITY_HINT, format_no_space_hint
from coterie_protocols.errors import UserError
from coterie_protocols.identity import SigningKey

SEED_BYTES: Final = 32
_SEED_HEADER: Final = bytes.fromhex("08011220")  # field 1, varint: Ed25519; field 2, 32 bytes follow
_PAIR_HEADER: Final = bytes.fromhex("08011240")  # the same with 64 bytes
_FILE_BYTES_MAX: Final = len(_PAIR_HEADER) + 64
_GROUP_AND_OTHER_BITS: Final = stat.S_IRWXG | stat.S_IRWXO


def encode_private_key(key: SigningKey) -> bytes:
    """Encode `key` as a 36-byte libp2p protobuf."""
    return _SEED_HEADER + key.seed


def load_identity(path: Path) -> SigningKey:
    """Load the key. Raise UserError if the file is missing, accessible to other users or invalid."""
    try:
        with path.open("rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            content = file.read(_FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        raise UserError(f"{path} does not exist", LOST_IDENTITY_HINT) from None
    except OSError as error:
        raise UserError(f"cannot read the identity file {path}: {error.strerror}", _OWNER_HINT) from error
    if mode & _GROUP_AND_OTHER_BITS:
        raise UserError(f"the private key {path} is accessible to other users", f"run `chmod 600 {path}`")
    return _decode(path, content)


def create_identity(path: Path) -> SigningKey:
    """Create a key and write it durably with mode 0600. Raise UserError if the file exists or cannot be written."""
    key = SigningKey(os.urandom(SEED_BYTES))
    try:
        _write_new(path, encode_private_key(key))
    except FileExistsError:
        raise UserError(f"{path} already exists", "remove it only if this machine needs a new identity") from None
    except OSError as error:
        hint = format_no_space_hint(path.parent) if error.errno in DISK_FULL_ERRNOS else _OWNER_HINT
        raise UserError(f"cannot write the identity file {path}: {error.strerror}", hint) from error
    return key


def load_or_create_identity(path: Path) -> SigningKey:
    """Load the key, or create one if the file does not exist. Raise UserError on failure."""
    return load_identity(path) if path.exists() else create_identity(path)


_OWNER_HINT: Final = "the data directory must exist and be owned by the user that runs the daemon"


def _decode(path: Path, content: bytes) -> SigningKey:
    header, seed, public = content[:4], content[4:36], content[36:]
    hint = LOST_IDENTITY_HINT
    if not content:
        raise UserError(f"the identity file {path} is empty", hint)
    if (header, len(content)) not in {(_SEED_HEADER, 36), (_PAIR_HEADER, 68)}:
        raise UserError(f"the identity file {path} is corrupt or is not a libp2p Ed25519 key", hint)
    if public and bytes(NaclKey(seed).verify_key) != public:
        raise UserError(f"the identity file {path} is corrupt: the public key does not match the private key", hint)
    return SigningKey(seed)


def _write_new(path: Path, content: bytes) -> None:
    """Create `path` atomically through a temporary file. `link` fails instead of replacing an existing file."""
    handle, name = mkstemp(dir=path.parent, prefix=f".{path.name}.")  # mode 0600
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        os.link(name, path)
    finally:
        os.unlink(name)
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
