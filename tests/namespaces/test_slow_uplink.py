"""Tests for file transfers over a link so slow that one block takes longer than the idle timeout."""

import os
import time
from pathlib import Path
from typing import Final

import pytest

from coterie.app.init_and_join import init_coterie
from interop.kubo import kubo_node
from namespaces.lab import Lab, Machine, require_lab
from support.real_daemon import DaemonProcess, kill_on_exit

pytestmark = pytest.mark.daemons

LISTEN: Final = "/ip4/0.0.0.0/tcp/7411"
RATE: Final = "128kbit"
BLOCK_S: Final = 16.0
"""The time to transfer 256 KiB at `RATE`."""


def slow_down(machine: Machine) -> None:
    """Limit the machine's outbound traffic to `RATE`."""
    machine.run(*f"tc qdisc add dev eth0 root tbf rate {RATE} burst 4kb latency 400ms".split())


def test_files_transfer_in_both_directions_over_a_slow_link(tmp_path: Path) -> None:
    require_lab()
    (tmp_path / "theirs").write_bytes(os.urandom(256 * 1024))
    (tmp_path / "ours").write_bytes(os.urandom(256 * 1024))
    with Lab() as lab:
        home = lab.switch("home", "192.168.7.0/24")
        daemon_machine, kubo_machine = lab.machine("one", home), lab.machine("kubo", home)
        init_coterie(tmp_path / "one", "slow")
        with kubo_node(
            tmp_path / "kubo",
            swarm=["/ip4/0.0.0.0/tcp/4001"],
            reaches=[str(home.network)],
            wrapped_in=kubo_machine.prefix,
        ) as node:
            daemon = DaemonProcess(
                tmp_path / "one",
                LISTEN,
                daemon_machine.prefix,
                settings={"public_network": False, "port_mapping": False, "blob_readers": [node.peer]},
            )
            with kill_on_exit(daemon):
                peer = daemon.start().wait_until_ready()["peer"]
                address = next(text for text in node.addresses if str(kubo_machine.address) in text)
                kubo_cid, local_cid = (
                    node.add(tmp_path / "theirs"),
                    daemon.run_command("blob", "put", tmp_path / "ours").stdout,
                )
                node.connect(f"/ip4/{daemon_machine.address}/tcp/7411/p2p/{peer}")
                slow_down(daemon_machine)
                slow_down(kubo_machine)

                started_at = time.monotonic()
                node.download(local_cid.strip(), tmp_path / "sent", timeout_s=100)
                assert (tmp_path / "sent").read_bytes() == (tmp_path / "ours").read_bytes()
                result = daemon.run_command("blob", "get", kubo_cid, "--from", address, "-o", tmp_path / "got")
                assert result.code == 0, result.stderr
                assert (tmp_path / "got").read_bytes() == (tmp_path / "theirs").read_bytes()
                assert time.monotonic() - started_at > BLOCK_S, "the rate limit had no effect"
