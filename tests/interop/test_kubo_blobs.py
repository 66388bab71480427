"""Tests for Bitswap transfers between a real daemon and Kubo, in both directions."""

import hashlib
import json
import os
from collections.abc import Generator
from pathlib import Path

import libipld
import pytest

from coterie.app.init_and_join import init_coterie
from coterie_protocols.formats.protobuf import RAW_PREFIX, DagLink
from coterie_protocols.formats.unixfs import LEAF_BYTES, LINKS_MAX, FileTree
from interop.kubo import Kubo, kubo_node
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie

pytestmark = pytest.mark.system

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


def compute_cid(data: bytes) -> str:
    tree = FileTree()
    for offset in range(0, len(data), LEAF_BYTES):
        leaf = data[offset : offset + LEAF_BYTES]
        tree.add(DagLink(RAW_PREFIX + hashlib.sha256(leaf).digest(), len(leaf), len(leaf)))
    return libipld.encode_cid(tree.finish().cid)


def test_file_trees_match_kubo(kubo: Kubo, tmp_path: Path) -> None:
    for size in (1, LEAF_BYTES + 1, LEAF_BYTES * LINKS_MAX, LEAF_BYTES * LINKS_MAX + 1):
        data = os.urandom(size)
        (tmp_path / "file").write_bytes(data)
        assert kubo.add(tmp_path / "file", "--only-hash", "--cid-version=1") == compute_cid(data)


def start_daemon_with_reader(kubo: Kubo, directory: Path) -> DaemonProcess:
    """Start a daemon that lists `kubo` in `blob_readers`."""
    init_coterie(directory / "one", "with a node")
    daemon = DaemonProcess(directory / "one", wrapper=("env", f"COTERIE_BLOB_READERS={kubo.peer}"))
    daemon.start().wait_until_ready()
    return daemon


def format_address(daemon: DaemonProcess) -> str:
    status = daemon.client.status()
    return f"{status['addresses'][0]}/p2p/{status['peer']}"


def test_kubo_fetches_the_artifacts_of_a_run(kubo: Kubo, tmp_path: Path) -> None:
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    daemon = start_daemon_with_reader(kubo, tmp_path)
    with kill_on_exit(daemon):
        run = daemon.submit(tmp_path / "ci.yml")
        assert daemon.wait_until_finished(run)["status"] == "success"
        kubo.connect(format_address(daemon))
        for artifact in daemon.client.artifacts(run)["artifacts"]:
            fetched, local_copy = tmp_path / artifact["name"], tmp_path / "own"
            kubo.download(artifact["blob"], fetched)
            assert fetched.stat().st_size == artifact["size_bytes"]
            result = daemon.run_command("blob", "get", artifact["blob"], "-o", local_copy)
            assert (result.code, local_copy.read_bytes()) == (0, fetched.read_bytes())


def test_daemon_downloads_files_from_kubo(kubo: Kubo, tmp_path: Path) -> None:
    file, directory, output = tmp_path / "file", tmp_path / "folder", tmp_path / "got"
    file.write_bytes(os.urandom(3_000_000))
    directory.mkdir()
    (directory / "note").write_text("hello")
    cid, directory_cid = kubo.add(file), kubo.add(directory)
    daemon = start_daemon_with_reader(kubo, tmp_path)
    with kill_on_exit(daemon):
        result = daemon.run_command("blob", "get", cid, "--from", kubo.address, "-o", output, "--json")
        assert json.loads(result.stdout)["size_bytes"] == 3_000_000
        assert output.read_bytes() == file.read_bytes()

        output.unlink()
        assert daemon.run_command("blob", "get", cid, "-o", output).code == 0, (
            "blob readers must be queried without --from"
        )
        assert output.read_bytes() == file.read_bytes()

        result = daemon.run_command("blob", "get", directory_cid, "--from", kubo.peer, "-o", output)
        result.assert_error(2, "directory", f"note is {kubo.add(directory / 'note', '--only-hash')}")


def test_unauthorized_kubo_cannot_download_blobs(kubo: Kubo, tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "closed")
    daemon = DaemonProcess(tmp_path / "one").start()
    with kill_on_exit(daemon):
        daemon.wait_until_ready()
        (tmp_path / "secret").write_text("secret")
        cid = run_coterie("blob", "put", tmp_path / "secret", socket=daemon.socket).stdout.strip()
        kubo.connect(format_address(daemon))
        with pytest.raises(TimeoutError):
            kubo.download(cid, tmp_path / "got", timeout_s=3)
