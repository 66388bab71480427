"""Tests for the Kubo harness."""

from pathlib import Path

import pytest

from interop.kubo import kubo_node, make_address_filters

pytestmark = pytest.mark.system


def test_filters_block_all_other_networks() -> None:
    assert make_address_filters(["0.0.0.0/0"]) == ["/ip6/::/ipcidr/0"]
    assert make_address_filters(["0.0.0.0/1", "128.0.0.0/2"]) == ["/ip6/::/ipcidr/0", "/ip4/192.0.0.0/ipcidr/2"]


def test_nodes_connect_and_restart_after_a_kill(tmp_path: Path) -> None:
    with kubo_node(tmp_path / "a") as a, kubo_node(tmp_path / "b") as b:
        a.connect(b.address)
        assert (a.peers(), b.peers()) == ({b.peer}, {a.peer})

        old_address = b.address
        b.kill()
        b.start()
        assert b.address == old_address
        b.connect(a.address)
        assert b.peers() == {a.peer}

        (tmp_path / "file").write_bytes(b"hello")
        a.download(b.add(tmp_path / "file"), tmp_path / "fetched")
        assert (tmp_path / "fetched").read_bytes() == b"hello"
