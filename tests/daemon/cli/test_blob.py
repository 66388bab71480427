"""Tests for `coterie blob` and its sources: the local store, members and IPFS nodes."""

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import libipld
import pytest

from coterie.cluster.shared_blobs import SharedBlobs, parse_user_cid
from coterie.node.ports.network import Download, Unreachable
from coterie.node.store.blobs import BlobStore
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


class BlobSources:
    """A local blob store, a fake member and a fake IPFS node."""

    def __init__(self, directory: Path) -> None:
        self.blobs = BlobStore(directory / "blobs", 2_000_000)
        self.network = FakeNetwork(ME)
        self.network.connected_peers = {MEMBER}
        self.network.responder = self._serve_member_blob
        self.member_blobs: dict[Cid, bytes] = {}
        self.node_blobs: dict[Cid, bytes] = {}
        self.disconnects = False
        self.shared = SharedBlobs(self.blobs, self.network, lambda: (ME, MEMBER), self, lambda: [NODE])

    @asynccontextmanager
    async def _serve_member_blob(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        blobs_by_request = {encode_request(BlobRequest(cid)): data for cid, data in self.member_blobs.items()}
        if request not in blobs_by_request:
            raise Unreachable("no such blob here")
        async with aclosing(self._iter_chunks(blobs_by_request[request])) as chunks:
            yield chunks

    @asynccontextmanager
    async def download(self, cid: Cid, source: str) -> AsyncGenerator[Download]:
        """Download a blob from the IPFS node."""
        if cid not in self.node_blobs or source not in (NODE, NODE_ADDRESS):
            raise Unreachable(f"{source} does not have it")
        data = self.node_blobs[cid]
        if data == b"unsound":
            raise BadMessage("a part of the file has 3 bytes where 4 were announced")
        async with aclosing(self._iter_chunks(data)) as chunks:
            yield Download(len(data), chunks)

    async def _iter_chunks(self, data: bytes) -> AsyncGenerator[bytes]:
        for offset in range(0, len(data), 100_000):
            yield data[offset : offset + 100_000]
            if self.disconnects:
                raise Unreachable("the node stopped responding")


@pytest.fixture
def sources(tmp_path: Path) -> BlobSources:
    return BlobSources(tmp_path)


@pytest.fixture
def cli(
    sources: BlobSources, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, blobs=sources.shared), capsys, monkeypatch) as call:
        monkeypatch.chdir(tmp_path)
        yield call


def test_put_and_get_round_trip(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(LARGE)
    put = cli("blob", "put", "large")
    assert (put.code, put.out) == (0, f"{compute_file_cid(LARGE)}\n")
    fetched = cli("blob", "get", put.out.strip(), "-o", "got")
    assert (fetched.code, fetched.err) == (0, f"got: {len(LARGE):,} bytes\n")
    assert (tmp_path / "got").read_bytes() == LARGE
    assert cli("blob", "put", "large", "--json").json()["size_bytes"] == len(LARGE)


def test_fetches_from_a_member_or_a_configured_node(cli: Cli, sources: BlobSources, tmp_path: Path) -> None:
    for blobs, data in ((sources.member_blobs, b"of a member"), (sources.node_blobs, b"of our node")):
        cid = compute_file_cid(data)
        blobs[cid] = data
        assert cli("blob", "get", f"ipfs://{cid}", "-o", "got").code == 0
        assert (tmp_path / "got").read_bytes() == data
        assert not sources.blobs.has(cid)


def test_from_option_queries_only_that_node(cli: Cli, sources: BlobSources, tmp_path: Path) -> None:
    cid = compute_file_cid(b"data")
    sources.node_blobs[cid] = b"data"
    document = cli("blob", "get", cid, "--from", NODE_ADDRESS, "-o", "got", "--json").json()
    assert (document["size_bytes"], document["file"]) == (4, str(tmp_path / "got"))
    assert not sources.network.fetches
    result = cli("blob", "get", cid, "--from", "/ip4/127.0.0.1/tcp/1/p2p/other", "-o", "got")
    assert (result.code, "does not have it" in result.err) == (75, True)


@pytest.mark.slow
def test_failed_download_writes_nothing(cli: Cli, sources: BlobSources, tmp_path: Path) -> None:
    cid = compute_file_cid(LARGE)
    for member, node, disconnects in (({}, {cid: LARGE}, True), ({cid: LARGE}, {}, True), ({cid: b"other"}, {}, False)):
        sources.member_blobs, sources.node_blobs, sources.disconnects = member, node, disconnects
        result = cli("blob", "get", cid, "-o", "got")
        assert result.code != 0
        assert "nothing was written" in result.err
        assert not [path for path in tmp_path.iterdir() if "got" in path.name]


def test_reports_a_blob_that_is_not_found(cli: Cli, tmp_path: Path) -> None:
    result = cli("blob", "get", compute_file_cid(b"nowhere"), "-o", "got")
    assert (result.code, "no reachable machine has the blob" in result.err, "--from" in result.err) == (5, True, True)
    assert not (tmp_path / "got").exists()


def test_rejects_a_malformed_file(cli: Cli, sources: BlobSources) -> None:
    sources.node_blobs[compute_file_cid(b"x")] = b"unsound"
    result = cli("blob", "get", compute_file_cid(b"x"), "--from", NODE, "-o", "got")
    assert (result.code, "is not a readable file" in result.err) == (2, True)


def test_reports_an_oversized_file_and_an_unwritable_path(cli: Cli, sources: BlobSources, tmp_path: Path) -> None:
    (tmp_path / "huge").write_bytes(bytes(2_000_001))
    result = cli("blob", "put", "huge")
    assert (result.code, "larger than 2000000 bytes" in result.err) == (2, True)
    cid = sources.blobs.put(b"x")
    result = cli("blob", "get", cid, "-o", "no/such/folder")
    assert (result.code, "cannot write no/such/folder" in result.err) == (2, True)


def test_parses_every_cid_notation() -> None:
    cid = compute_file_cid(LARGE)
    raw = encode_link(cid)
    for text in (cid, cid.upper(), f"/ipfs/{cid}", f"ipfs://{cid}", libipld.encode_cid(raw[2:])):
        assert parse_user_cid(text) == cid


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("nonsense", "is not a valid CID"),
        ("", "is not a valid CID"),
        (compute_event_cid(b""), "identifies an event"),
        (libipld.encode_cid(b"\x01\x72\x12\x20" + hashlib.sha256(b"").digest()), "only file CIDs"),
        (f"{compute_file_cid(b'')}/a/path", "is not a valid CID"),
    ],
)
def test_rejects_text_that_is_not_a_file_cid(text: str, message: str) -> None:
    with pytest.raises(UserError, match=message):
        parse_user_cid(text)


def test_blob_stays_pinned_until_it_is_removed(cli: Cli, sources: BlobSources, tmp_path: Path) -> None:
    (tmp_path / "model").write_bytes(b"a model")
    cid = cli("blob", "put", str(tmp_path / "model")).out.strip()
    assert sources.blobs.get_pinned() == {cid}
    assert "removed 7 bytes" in cli("blob", "remove", cid).err
    assert not sources.blobs.has(Cid(cid))
    again = cli("blob", "remove", cid)
    assert again.code == 5
    assert "was not added to this machine" in again.err
