"""Files over a line on which a block takes longer than anybody would wait in silence."""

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
"""The time of 256 KiB at that rate."""


def slow_down(machine: Machine) -> None:
    """Limits what leaves the machine to `RATE`."""
    machine.run(*f"tc qdisc add dev eth0 root tbf rate {RATE} burst 4kb latency 400ms".split())


def test_a_file_arrives_at_the_speed_of_the_line(tmp_path: Path) -> None:
    require_lab()
    (tmp_path / "theirs").write_bytes(os.urandom(256 * 1024))
    (tmp_path / "ours").write_bytes(os.urandom(256 * 1024))
    with Lab() as lab:
        home = lab.switch("home", "192.168.7.0/24")
        here, there = lab.machine("one", home), lab.machine("kubo", home)
        init_coterie(tmp_path / "one", "slow")
        with kubo_node(
            tmp_path / "kubo",
            swarm=["/ip4/0.0.0.0/tcp/4001"],
            reaches=[str(home.network)],
            wrapped_in=there.prefix,
        ) as node:
            one = DaemonProcess(
                tmp_path / "one",
                LISTEN,
                here.prefix,
                settings={"public_network": False, "port_mapping": False, "blob_readers": [node.peer]},
            )
            with kill_on_exit(one):
                peer = one.start().wait_until_ready()["peer"]
                address = next(text for text in node.addresses if str(there.address) in text)
                theirs, ours = node.add(tmp_path / "theirs"), one.run_command("blob", "put", tmp_path / "ours").stdout
                node.connect(f"/ip4/{here.address}/tcp/7411/p2p/{peer}")
                slow_down(here)
                slow_down(there)

                began = time.monotonic()
                node.download(ours.strip(), tmp_path / "sent", timeout_s=100)
                assert (tmp_path / "sent").read_bytes() == (tmp_path / "ours").read_bytes()
                got = one.run_command("blob", "get", theirs, "--from", address, "-o", tmp_path / "got")
                assert got.code == 0, got.stderr
                assert (tmp_path / "got").read_bytes() == (tmp_path / "theirs").read_bytes()
                assert time.monotonic() - began > BLOCK_S, "the line was slow"
