"""Private networks between peers of ours; tests/interop/test_kubo_private.py has Kubo in them."""

from dataclasses import replace
from pathlib import Path

import nacl.secret
import pytest
import trio

from contracts.hostile_peer import open_hostile_peer
from contracts.libp2p_node import SETTINGS, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S
from coterie.network.connections.dialer import format_root_cause
from coterie.network.transport.private_network import CLOSED_EARLY_MESSAGE, create_xsalsa20
from coterie.settings.settings_file import read_network_key
from coterie_protocols.errors import UserError

KEY = bytes(range(32))
HEADER = "/key/swarm/psk/1.0.0/\n"


def test_the_cipher_is_the_one_of_libsodium() -> None:
    nonce, text = bytes(range(24)), b"a text of more than one block, " * 5
    box = nacl.secret.SecretBox(KEY).encrypt(text, nonce).ciphertext
    assert (
        create_xsalsa20(KEY, nonce).encrypt(bytes(32) + text)[32:] == box[16:]
    )  # after the key and the tag of Poly1305


@pytest.mark.parametrize(
    "content",
    [
        f"{HEADER}/base16/\n{KEY.hex()}".encode(),
        f"{HEADER}/base16/\n{KEY.hex()}\n\n".encode(),
        f"{HEADER}/base64/\nAAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n".encode(),
        f"{HEADER}/bin/\n".encode() + KEY,
    ],
)
def test_keys_are_read_as_kubo_writes_them(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "swarm.key").write_bytes(content)
    assert read_network_key(tmp_path / "swarm.key") == KEY


@pytest.mark.parametrize(
    "content", [b"", b"\n\n", HEADER.encode() + b"/base16/\n00", HEADER.encode() + b"/base58/\nxyz", b"x\n/base16/\n00"]
)
def test_what_is_no_key_is_told(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "swarm.key").write_bytes(content)
    with pytest.raises(UserError, match="is no key of a private network"):
        read_network_key(tmp_path / "swarm.key")


@pytest.mark.libp2p
async def test_members_of_one_private_network_work_as_ever() -> None:
    settings = replace(SETTINGS, network_key=KEY)
    async with open_libp2p_node(1, settings) as one, open_libp2p_node(2, settings) as other:
        await connect(one, other)
        assert one.network.post(other.peer, bytes(100_000))
        await other.wait_until(lambda: other.get_frames() == [bytes(100_000)])


@pytest.mark.libp2p
@pytest.mark.parametrize(
    ("here", "there", "told"),
    [
        (bytes(32), KEY, "it has another network key (swarm.key) than we"),
        (KEY, None, "it has no network key (swarm.key), and we have one"),
        (None, KEY, "it has a network key (swarm.key) that we lack, or it is no peer at all"),
    ],
)
async def test_who_has_another_key_or_none_is_told_apart(here: bytes | None, there: bytes | None, told: str) -> None:
    async with (
        open_libp2p_node(1, replace(SETTINGS, network_key=there)) as station,
        open_hostile_peer(2, replace(SETTINGS, network_key=here)) as visitor,
    ):
        with trio.fail_after(DEADLINE_S), pytest.raises(Exception) as caught:
            await visitor.dial(station)
        assert format_root_cause(caught.value) in (told, CLOSED_EARLY_MESSAGE)  # the reset may be faster than the word
        assert station.libp2p.connected() == frozenset()
