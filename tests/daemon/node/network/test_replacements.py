"""Tests for the modules that replace py-libp2p's compiled dependencies."""

import subprocess
import sys

import pytest
from libp2p.crypto.secp256k1 import Secp256k1PublicKey, create_new_key_pair
from libp2p.crypto.serialization import deserialize_private_key, deserialize_public_key

# Created with libsecp256k1.
SECRET = bytes(range(1, 33))
PUBLIC_KEY = bytes.fromhex("0284bf7562262bbd6940085748f3be6afa52ae317155181ece31b66351ccffa4b0")
SIGNATURE = bytes.fromhex(
    "3045022100a401f89b4611458229512feb71245533cdc0b9281c5f0951e297004c2e4108"
    "d00220287e9305cfaf5e8757b294197d843646ef0a38de7b8fbe9689209e9c84486d81"
)


@pytest.mark.slow
def test_daemon_imports_without_packages_that_need_a_compiler() -> None:
    script = "import sys; sys.modules.update(fastecdsa=None, coincurve=None, miniupnpc=None); import coterie.app.app"
    subprocess.run([sys.executable, "-c", script], check=True)


def test_secp256k1_agrees_with_libsecp256k1() -> None:
    assert create_new_key_pair(SECRET).public_key.to_bytes() == PUBLIC_KEY
    key = Secp256k1PublicKey.from_bytes(PUBLIC_KEY)
    assert key.verify(b"message", SIGNATURE)
    assert not key.verify(b"another message", SIGNATURE)
    assert not key.verify(b"message", b"not DER")


def test_secp256k1_keys_survive_serialization() -> None:
    pair = create_new_key_pair()
    signature = deserialize_private_key(pair.private_key.serialize()).sign(b"message")
    assert deserialize_public_key(pair.public_key.serialize()).verify(b"message", signature)


def test_point_outside_the_curve_is_rejected() -> None:
    with pytest.raises(ValueError, match="key"):
        Secp256k1PublicKey.from_bytes(b"\x02" + bytes(32))
