"""`coterie blob`, and what stands behind it: this machine, the members, and IPFS nodes."""

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import libipld
import pytest

from coterie.cluster.shared_blobs import SharedBlobs, parse_user_cid
from coterie.ports.network import Download, Unreachable
from coterie.store.blobs import BlobStore
from coterie_protocols.encoding import Cid, compute_event_cid, encode_link
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import BlobRequest, encode_request
from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.peer_harness import FakeNetwork

ME, MEMBER, NODE = PeerId("me"), PeerId("member"), PeerId("node")
NODE_ADDRESS = "/ip4/127.0.0.1/tcp/4001/p2p/node"
LARGE = bytes(range(256)) * 4096


class World:
    """Serves what a member and an IPFS node have."""

    def __init__(self, folder: Path) -> None:
        self.blobs = BlobStore(folder / "blobs", 2_000_000)
        self.network = FakeNetwork(ME)
        self.network.connected_peers = {MEMBER}
        self.network.responder = self._of_member
        self.of_member: dict[Cid, bytes] = {}
        self.of_node: dict[Cid, bytes] = {}
        self.breaks_off = False
        self.shared = SharedBlobs(self.blobs, self.network, lambda: (ME, MEMBER), self, lambda: [NODE])

    @asynccontextmanager
    async def _of_member(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        held = {encode_request(BlobRequest(cid)): data for cid, data in self.of_member.items()}
        if request not in held:
            raise Unreachable("no such blob here")
        async with aclosing(self._chunks(held[request])) as chunks:
            yield chunks

    @asynccontextmanager
    async def download(self, cid: Cid, source: str) -> AsyncGenerator[Download]:
        """Downloads a blob from the node."""
        if cid not in self.of_node or source not in (NODE, NODE_ADDRESS):
            raise Unreachable(f"{source} does not have it")
        data = self.of_node[cid]
        if data == b"unsound":
            raise BadMessage("a part of the file has 3 bytes where 4 were announced")
        async with aclosing(self._chunks(data)) as chunks:
            yield Download(len(data), chunks)

    async def _chunks(self, data: bytes) -> AsyncGenerator[bytes]:
        for at in range(0, len(data), 100_000):
            yield data[at : at + 100_000]
            if self.breaks_off:
                raise Unreachable("the node fell silent")


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


@pytest.fixture
def cli(
    world: World, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, blobs=world.shared), capsys, monkeypatch) as call:
        monkeypatch.chdir(tmp_path)
        yield call


def test_what_is_put_can_be_had_again(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(LARGE)
    put = cli("blob", "put", "large")
    assert (put.code, put.out) == (0, f"{compute_file_cid(LARGE)}\n")
    got = cli("blob", "get", put.out.strip(), "-o", "got")
    assert (got.code, got.err) == (0, f"got: {len(LARGE):,} bytes\n")
    assert (tmp_path / "got").read_bytes() == LARGE
    assert cli("blob", "put", "large", "--json").json()["size_bytes"] == len(LARGE)


def test_a_member_or_a_node_of_ours_may_have_it(cli: Cli, world: World, tmp_path: Path) -> None:
    for held, data in ((world.of_member, b"of a member"), (world.of_node, b"of our node")):
        cid = compute_file_cid(data)
        held[cid] = data
        assert cli("blob", "get", f"ipfs://{cid}", "-o", "got").code == 0
        assert (tmp_path / "got").read_bytes() == data
        assert not world.blobs.has(cid)


def test_a_named_node_is_asked_alone(cli: Cli, world: World, tmp_path: Path) -> None:
    cid = compute_file_cid(b"data")
    world.of_node[cid] = b"data"
    document = cli("blob", "get", cid, "--from", NODE_ADDRESS, "-o", "got", "--json").json()
    assert (document["size_bytes"], document["file"]) == (4, str(tmp_path / "got"))
    assert not world.network.fetches
    result = cli("blob", "get", cid, "--from", "/ip4/127.0.0.1/tcp/1/p2p/other", "-o", "got")
    assert (result.code, "does not have it" in result.err) == (75, True)


def test_whole_or_not_at_all(cli: Cli, world: World, tmp_path: Path) -> None:
    cid = compute_file_cid(LARGE)
    for member, node, breaks_off in (({}, {cid: LARGE}, True), ({cid: LARGE}, {}, True), ({cid: b"other"}, {}, False)):
        world.of_member, world.of_node, world.breaks_off = member, node, breaks_off
        result = cli("blob", "get", cid, "-o", "got")
        assert result.code != 0
        assert "nothing was written" in result.err
        assert not [path for path in tmp_path.iterdir() if "got" in path.name]


def test_nobody_has_it(cli: Cli, tmp_path: Path) -> None:
    result = cli("blob", "get", compute_file_cid(b"nowhere"), "-o", "got")
    assert (result.code, "nobody in reach has the blob" in result.err, "--from" in result.err) == (5, True, True)
    assert not (tmp_path / "got").exists()


def test_a_file_that_is_not_sound(cli: Cli, world: World) -> None:
    world.of_node[compute_file_cid(b"x")] = b"unsound"
    result = cli("blob", "get", compute_file_cid(b"x"), "--from", NODE, "-o", "got")
    assert (result.code, "is no file that could be read" in result.err) == (2, True)


def test_too_large_and_nowhere_to_write(cli: Cli, world: World, tmp_path: Path) -> None:
    (tmp_path / "huge").write_bytes(bytes(2_000_001))
    result = cli("blob", "put", "huge")
    assert (result.code, "larger than 2000000 bytes" in result.err) == (2, True)
    cid = world.blobs.put(b"x")
    result = cli("blob", "get", cid, "-o", "no/such/folder")
    assert (result.code, "can't write no/such/folder" in result.err) == (2, True)


def test_every_way_to_write_a_cid() -> None:
    cid = compute_file_cid(LARGE)
    raw = encode_link(cid)
    for text in (cid, cid.upper(), f"/ipfs/{cid}", f"ipfs://{cid}", libipld.encode_cid(raw[2:])):
        assert parse_user_cid(text) == cid


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("nonsense", "is no CID"),
        ("", "is no CID"),
        (compute_event_cid(b""), "names an event"),
        (libipld.encode_cid(b"\x01\x72\x12\x20" + hashlib.sha256(b"").digest()), "names no file"),
        (f"{compute_file_cid(b'')}/a/path", "is no CID"),
    ],
)
def test_what_is_no_files_cid(text: str, said: str) -> None:
    with pytest.raises(UserError, match=said):
        parse_user_cid(text)


def test_what_was_put_here_stays_until_it_is_removed(cli: Cli, world: World, tmp_path: Path) -> None:
    (tmp_path / "model").write_bytes(b"a model")
    cid = cli("blob", "put", str(tmp_path / "model")).out.strip()
    assert world.blobs.get_pinned() == {cid}
    assert "removed 7 bytes" in cli("blob", "remove", cid).err
    assert not world.blobs.has(Cid(cid))
    again = cli("blob", "remove", cid)
    assert again.code == 5
    assert "was not put here" in again.err
