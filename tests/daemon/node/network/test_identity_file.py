"""Tests for the identity file."""

import subprocess
import sys
from pathlib import Path

import pytest
from nacl.signing import SigningKey as NaclKey

from coterie.node.network.identity_file import (
    create_identity,
    encode_private_key,
    load_identity,
    load_or_create_identity,
)
from coterie_protocols.errors import UserError
from coterie_protocols.identity import SigningKey


def test_new_key_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    path = tmp_path / "identity.key"
    key = create_identity(path)
    assert path.stat().st_mode & 0o777 == 0o600
    assert load_identity(path).seed == key.seed
    assert load_or_create_identity(path).peer_id == key.peer_id
    assert [entry.name for entry in tmp_path.iterdir()] == ["identity.key"]


def test_missing_file_is_created(tmp_path: Path) -> None:
    path = tmp_path / "identity.key"
    assert load_or_create_identity(path).seed == load_identity(path).seed


def test_two_keys_differ(tmp_path: Path) -> None:
    assert create_identity(tmp_path / "a").seed != create_identity(tmp_path / "b").seed


def test_existing_key_is_never_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "identity.key"
    before = create_identity(path)
    with pytest.raises(UserError, match="already exists"):
        create_identity(path)
    assert load_identity(path).seed == before.seed


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o660, 0o644, 0o610])
def test_loose_permissions_are_rejected_with_a_hint(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "identity.key"
    create_identity(path)
    path.chmod(mode)
    with pytest.raises(UserError, match="other users") as caught:
        load_identity(path)
    assert caught.value.hint == f"run `chmod 600 {path}`"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "is empty"),
        (b"\x08\x01\x12\x20" + bytes(31), "corrupt or is not a libp2p Ed25519 key"),
        (b"\x08\x00\x12\x20" + bytes(32), "corrupt or is not a libp2p Ed25519 key"),
        (b"\x08\x01\x12\x40" + bytes(63), "corrupt or is not a libp2p Ed25519 key"),
        (b"\x08\x01\x12\x40" + bytes(64), "does not match the private key"),
        (encode_private_key(SigningKey(bytes(32))) + b"x", "corrupt or is not a libp2p Ed25519 key"),
    ],
)
def test_damaged_file_is_rejected(tmp_path: Path, content: bytes, message: str) -> None:
    path = tmp_path / "identity.key"
    path.write_bytes(content)
    path.chmod(0o600)
    with pytest.raises(UserError, match=message) as caught:
        load_or_create_identity(path)
    assert "backup" in caught.value.hint


def test_missing_file_and_missing_directory_have_distinct_errors(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="does not exist"):
        load_identity(tmp_path / "identity.key")
    with pytest.raises(UserError, match="cannot write the identity"):
        create_identity(tmp_path / "nowhere" / "identity.key")


def test_file_format_is_compatible_with_libp2p(tmp_path: Path) -> None:
    from libp2p import generate_peer_id_from
    from libp2p.identity_utils import load_identity as load_theirs
    from libp2p.identity_utils import save_identity

    coterie_file, libp2p_file = tmp_path / "ours", tmp_path / "theirs"
    key = create_identity(coterie_file)
    pair = load_theirs(coterie_file)
    assert generate_peer_id_from(pair).to_base58() == key.peer_id
    save_identity(pair, libp2p_file)
    assert libp2p_file.read_bytes() == coterie_file.read_bytes()


def test_key_with_public_half_is_accepted(tmp_path: Path) -> None:
    path = tmp_path / "identity.key"
    key = SigningKey(bytes(range(32)))
    path.write_bytes(b"\x08\x01\x12\x40" + key.seed + bytes(NaclKey(key.seed).verify_key))
    path.chmod(0o600)
    assert load_identity(path).peer_id == key.peer_id


def test_import_does_not_load_libp2p() -> None:
    code = "import sys, coterie.node.network.identity_file; sys.exit('libp2p' in sys.modules or 'trio' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False, timeout=30).returncode == 0
