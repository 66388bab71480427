"""Tests for private networks. See tests/interop/test_kubo_private.py for tests against Kubo."""

from dataclasses import replace
from pathlib import Path

import nacl.secret
import pytest
import trio

from contracts.hostile_peer import open_hostile_peer
from contracts.libp2p_node import SETTINGS, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S
from coterie.node.network.connections.dialer import format_root_cause
from coterie.node.network.transport.private_network import CLOSED_EARLY_MESSAGE, create_xsalsa20
from coterie.settings.settings_file import read_network_key
from coterie_protocols.errors import UserError

KEY = bytes(range(32))
HEADER = "/key/swarm/psk/1.0.0/\n"


def test_cipher_matches_libsodium() -> None:
    nonce, text = bytes(range(24)), b"a text of more than one block, " * 5
    box = nacl.secret.SecretBox(KEY).encrypt(text, nonce).ciphertext
    assert create_xsalsa20(KEY, nonce).encrypt(bytes(32) + text)[32:] == box[16:]  # Skips the Poly1305 key and tag.


@pytest.mark.parametrize(
    "content",
    [
        f"{HEADER}/base16/\n{KEY.hex()}".encode(),
        f"{HEADER}/base16/\n{KEY.hex()}\n\n".encode(),
        f"{HEADER}/base64/\nAAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n".encode(),
        f"{HEADER}/bin/\n".encode() + KEY,
    ],
)
def test_reads_kubo_key_formats(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "swarm.key").write_bytes(content)
    assert read_network_key(tmp_path / "swarm.key") == KEY


@pytest.mark.parametrize(
    "content", [b"", b"\n\n", HEADER.encode() + b"/base16/\n00", HEADER.encode() + b"/base58/\nxyz", b"x\n/base16/\n00"]
)
def test_invalid_key_file_is_rejected(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "swarm.key").write_bytes(content)
    with pytest.raises(UserError, match="is not a valid private network key"):
        read_network_key(tmp_path / "swarm.key")


@pytest.mark.libp2p
async def test_peers_with_the_same_key_exchange_frames() -> None:
    settings = replace(SETTINGS, network_key=KEY)
    async with open_libp2p_node(1, settings) as sender, open_libp2p_node(2, settings) as receiver:
        await connect(sender, receiver)
        assert sender.network.post(receiver.peer, bytes(100_000))
        await receiver.wait_until(lambda: receiver.get_frames() == [bytes(100_000)])


@pytest.mark.libp2p
@pytest.mark.parametrize(
    ("dialer_key", "listener_key", "reason"),
    [
        (bytes(32), KEY, "the peer has a different network key (swarm.key)"),
        (KEY, None, "the peer has no network key (swarm.key), but this machine has one"),
        (None, KEY, "the remote host requires a network key (swarm.key) or is not a libp2p peer"),
    ],
)
async def test_key_mismatch_is_reported(dialer_key: bytes | None, listener_key: bytes | None, reason: str) -> None:
    async with (
        open_libp2p_node(1, replace(SETTINGS, network_key=listener_key)) as node,
        open_hostile_peer(2, replace(SETTINGS, network_key=dialer_key)) as visitor,
    ):
        with trio.fail_after(DEADLINE_S), pytest.raises(Exception) as caught:
            await visitor.dial(node)
        assert format_root_cause(caught.value) in (
            reason,
            CLOSED_EARLY_MESSAGE,
        )  # The reset may arrive before the data.
        assert node.libp2p.connected() == frozenset()
