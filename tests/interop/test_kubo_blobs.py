"""Files between a real daemon and a real Kubo, by bitswap, both ways."""

import hashlib
import json
import os
from collections.abc import Generator
from pathlib import Path

import libipld
import pytest

from coterie.app.init_and_join import init_coterie
from coterie_protocols.formats.protobuf import V0_PREFIX, DagLink, encode_varint, prefix_with_length
from coterie_protocols.formats.unixfs import LEAF_BYTES, LINKS_MAX, FileTree
from interop.kubo import Kubo, kubo_node
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie

WORKFLOW = """
on: push
jobs:
  build:
    runs-on: self-hosted
    steps:
      - run: head -c 5000000 /dev/urandom > big && echo tiny > tiny
      - {uses: actions/upload-artifact@v4, with: {name: big, path: big, compression-level: 0}}
      - {uses: actions/upload-artifact@v4, with: {name: tiny, path: tiny}}
"""


@pytest.fixture
def kubo(tmp_path: Path) -> Generator[Kubo]:
    with kubo_node(tmp_path / "kubo") as node:
        yield node


def name_by_version_0(data: bytes) -> str:
    """Names bytes as `ipfs add` does by default: leaves are nodes, too, and CIDs shorter. All else is as we have it."""
    tree = FileTree()
    for at in range(0, len(data), LEAF_BYTES):
        leaf = data[at : at + LEAF_BYTES]
        block = b"\x0a" + prefix_with_length(
            b"\x08\x02\x12" + prefix_with_length(leaf) + b"\x18" + encode_varint(len(leaf))
        )
        tree.add(DagLink(V0_PREFIX + hashlib.sha256(block).digest(), len(leaf), len(block)))
    return libipld.encode_cid(tree.finish().cid)


def test_our_trees_are_those_of_kubo(kubo: Kubo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The library can't be told to add as `--cid-version=1` does; `test_unixfs_importer.py` compares that."""
    monkeypatch.setattr("coterie_protocols.formats.unixfs.DAG_PB_PREFIX", V0_PREFIX)
    for size in (1, LEAF_BYTES + 1, LEAF_BYTES * LINKS_MAX, LEAF_BYTES * LINKS_MAX + 1):
        data = os.urandom(size)
        (tmp_path / "file").write_bytes(data)
        assert kubo.add(tmp_path / "file", only_hash=True) == name_by_version_0(data)


def daemon_that_trusts(kubo: Kubo, folder: Path) -> DaemonProcess:
    """A daemon whose blobs that node may have, and that is connected to it."""
    init_coterie(folder / "one", "with a node")
    daemon = DaemonProcess(folder / "one", wrapper=("env", f"COTERIE_BLOB_READERS={kubo.peer}"))
    daemon.start().wait_until_ready()
    return daemon


def address_of(daemon: DaemonProcess) -> str:
    status = daemon.client.status()
    return f"{status['addresses'][0]}/p2p/{status['peer']}"


def test_kubo_fetches_the_artifacts_of_a_run(kubo: Kubo, tmp_path: Path) -> None:
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    daemon = daemon_that_trusts(kubo, tmp_path)
    with kill_on_exit(daemon):
        run = daemon.submit(tmp_path / "ci.yml")
        assert daemon.wait_until_finished(run)["status"] == "success"
        kubo.connect(address_of(daemon))
        for artifact in daemon.client.artifacts(run)["artifacts"]:
            fetched, own = tmp_path / artifact["name"], tmp_path / "own"
            kubo.download(artifact["blob"], fetched)
            assert fetched.stat().st_size == artifact["size_bytes"]
            ended = daemon.run_command("blob", "get", artifact["blob"], "-o", own)
            assert (ended.code, own.read_bytes()) == (0, fetched.read_bytes())


def test_what_kubo_has_can_be_had_here(kubo: Kubo, tmp_path: Path) -> None:
    file, folder, got = tmp_path / "file", tmp_path / "folder", tmp_path / "got"
    file.write_bytes(os.urandom(3_000_000))
    folder.mkdir()
    (folder / "note").write_text("hello")
    cid, of_folder = kubo.add(file), kubo.add(folder)
    daemon = daemon_that_trusts(kubo, tmp_path)
    with kill_on_exit(daemon):
        ended = daemon.run_command("blob", "get", cid, "--from", kubo.address, "-o", got, "--json")
        assert json.loads(ended.stdout)["size_bytes"] == 3_000_000
        assert got.read_bytes() == file.read_bytes()

        got.unlink()
        assert daemon.run_command("blob", "get", cid, "-o", got).code == 0, "our own node is asked without --from"
        assert got.read_bytes() == file.read_bytes()

        ended = daemon.run_command("blob", "get", of_folder, "--from", kubo.peer, "-o", got)
        ended.assert_error(2, "directory", f"note is {kubo.add(folder / 'note', only_hash=True)}")


def test_a_stranger_learns_nothing(kubo: Kubo, tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "closed")
    daemon = DaemonProcess(tmp_path / "one").start()
    with kill_on_exit(daemon):
        daemon.wait_until_ready()
        (tmp_path / "secret").write_text("secret")
        cid = run_coterie("blob", "put", tmp_path / "secret", socket=daemon.socket).stdout.strip()
        kubo.connect(address_of(daemon))
        with pytest.raises(TimeoutError):
            kubo.download(cid, tmp_path / "got", timeout_s=3)
