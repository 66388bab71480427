"""Runs miniupnpd on a lab router to serve UPnP, NAT-PMP and PCP."""

import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from namespaces.lab import Machine
from support.tools import require_tool

INTERNET: Final = "11.0.0.0/24"
"""miniupnpd does not map ports on a private or reserved external address, which includes the documentation ranges."""
STOP_S_MAX: Final = 30.0

_CONFIG: Final = """
ext_ifname=wan
listening_ip=lan
enable_upnp=yes
enable_natpmp={datagrams}
secure_mode=yes
system_uptime=no
min_lifetime=1
uuid=750fcc01-fa83-4c9a-9a71-cf8ed92a426d
allow 1024-65535 0.0.0.0/0 1024-65535
deny 0-65535 0.0.0.0/0 0-65535
"""
_CHAINS: Final = """
table inet filter
delete table inet filter
table inet filter {
    chain miniupnpd {
    }
    chain prerouting_miniupnpd {
    }
    chain postrouting_miniupnpd {
    }
    chain prerouting {
        type nat hook prerouting priority dstnat;
        jump prerouting_miniupnpd
    }
}
"""


def require_miniupnpd() -> None:
    """Require miniupnpd to be installed."""
    require_tool("miniupnpd")


@dataclass(slots=True)
class MappingRouter:
    """A miniupnpd process on `machine`, with its files in `folder`. If `datagrams` is false, it serves only UPnP."""

    machine: Machine
    folder: Path
    datagrams: bool = True
    process: "subprocess.Popen[bytes] | None" = None

    def start(self) -> None:
        """Start miniupnpd with no mappings, as after a reboot."""
        config = self.folder / "miniupnpd.conf"
        config.write_text(_CONFIG.format(datagrams="yes" if self.datagrams else "no"))
        self.machine.namespace.run("nft", "-f", "-", stdin=_CHAINS)
        command = ["miniupnpd", "-d", "-f", str(config), "-P", str(self.folder / "miniupnpd.pid")]
        with (self.folder / "miniupnpd.log").open("ab") as log:
            self.process = subprocess.Popen([*self.machine.prefix, *command], stdout=log, stderr=log)

    def stop(self) -> None:
        """Stop miniupnpd."""
        assert self.process is not None
        self.process.terminate()
        self.process.wait(STOP_S_MAX)

    def read_log(self) -> str:
        return (self.folder / "miniupnpd.log").read_text()

    def ports(self) -> set[int]:
        """Return the external ports that are currently mapped."""
        rules = self.machine.run("nft", "list", "chain", "inet", "filter", "prerouting_miniupnpd")
        return {int(line.split("dport ")[1].split()[0]) for line in rules.splitlines() if "dport " in line}


@contextmanager
def mapping_router(machine: Machine, directory: Path, *, datagrams: bool = True) -> Generator[MappingRouter]:
    """Run miniupnpd for the duration of the block."""
    router = MappingRouter(machine, directory, datagrams)
    router.start()
    try:
        yield router
    finally:
        router.stop()
