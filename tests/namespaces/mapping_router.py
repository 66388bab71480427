"""The real miniupnpd on a router of the lab: it forwards ports when asked by UPnP, NAT-PMP or PCP."""

import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from namespaces.lab import Machine
from support.tools import require_tool

INTERNET: Final = "11.0.0.0/24"
"""miniupnpd forwards nothing at an address that looks private or reserved, as those for documentation do."""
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
    """Requires the router program that port mapping is tested against."""
    require_tool("miniupnpd")


@dataclass(slots=True)
class MappingRouter:
    """The program on `machine`, with its files in `folder`. Without `datagrams` it speaks UPnP alone."""

    machine: Machine
    folder: Path
    datagrams: bool = True
    process: "subprocess.Popen[bytes] | None" = None

    def start(self) -> None:
        """Starts with no port forwarded, as after a power cut."""
        config = self.folder / "miniupnpd.conf"
        config.write_text(_CONFIG.format(datagrams="yes" if self.datagrams else "no"))
        self.machine.namespace.run("nft", "-f", "-", stdin=_CHAINS)
        command = ["miniupnpd", "-d", "-f", str(config), "-P", str(self.folder / "miniupnpd.pid")]
        with (self.folder / "miniupnpd.log").open("ab") as log:
            self.process = subprocess.Popen([*self.machine.prefix, *command], stdout=log, stderr=log)

    def stop(self) -> None:
        """Ends it."""
        assert self.process is not None
        self.process.terminate()
        self.process.wait(STOP_S_MAX)

    def ports(self) -> set[int]:
        """The ports outside that are forwarded now."""
        rules = self.machine.run("nft", "list", "chain", "inet", "filter", "prerouting_miniupnpd")
        return {int(line.split("dport ")[1].split()[0]) for line in rules.splitlines() if "dport " in line}


@contextmanager
def mapping_router(machine: Machine, folder: Path, *, datagrams: bool = True) -> Generator[MappingRouter]:
    """Runs while the block does."""
    router = MappingRouter(machine, folder, datagrams)
    router.start()
    try:
        yield router
    finally:
        router.stop()
