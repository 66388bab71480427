"""Runs a real Kubo daemon for tests: `with kubo_node(tmp_path) as node: node.connect(address)`.

The `ipfs` program must be on the PATH. All methods block; in a trio test, call them through `trio.to_thread.run_sync`.

A node never contacts the internet: its bootstrap nodes, automatic configuration, delegated routing and telemetry are
off, and it dials only loopback, unless `reaches` allows more.
"""

import json
import os
import subprocess
import tempfile
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any, Final, cast

from support.real_daemon import until
from support.tools import require_tool

LOOPBACK: Final = "/ip4/127.0.0.1/tcp/0"
COMMAND_S_MAX: Final = 90.0
LOG_TAIL: Final = 2000

Config = Mapping[str, Any]

OFFLINE_CONFIG: Final[Config] = {
    "AutoConf": {"Enabled": False},
    "AutoNAT": {"ServiceMode": "disabled"},
    "AutoTLS": {"Enabled": False},
    "Bootstrap": [],
    "DNS": {"Resolvers": None},
    "Discovery": {"MDNS": {"Enabled": False}},
    "HTTPRetrieval": {"Enabled": False},
    "Ipns": {"DelegatedPublishers": []},
    "Plugins": {"Plugins": {"telemetry": {"Disabled": True, "Config": {"Mode": "off"}}}},
    "Routing": {"Type": "dht", "DelegatedRouters": []},
    "Swarm": {"DisableNatPortMap": True},
}


def make_address_filters(networks: Sequence[str]) -> list[str]:
    """Return `Swarm.AddrFilters` entries that block every address outside the given IPv4 networks."""
    blocked = [IPv4Network("0.0.0.0/0")]
    for network in map(IPv4Network, networks):
        disjoint = [subnet for subnet in blocked if not subnet.overlaps(network)]
        overlapping = [subnet for subnet in blocked if subnet.overlaps(network) and not subnet.subnet_of(network)]
        blocked = disjoint + [part for subnet in overlapping for part in subnet.address_exclude(network)]
    return [
        "/ip6/::/ipcidr/0",
        *(f"/ip4/{subnet.network_address}/ipcidr/{subnet.prefixlen}" for subnet in sorted(blocked)),
    ]


def merge_config(config: dict[str, Any], changes: Config) -> dict[str, Any]:
    """Return `config` with `changes` merged in recursively."""
    result = dict(config)
    for name, value in changes.items():
        result[name] = (
            merge_config(result.get(name) or {}, cast(Config, value)) if isinstance(value, Mapping) else value
        )
    return result


@dataclass(slots=True)
class Kubo:
    """A Kubo node. `peer` and `addresses` (which end in `/p2p/PEER`) are set once it has started."""

    repo: Path
    api_socket: Path
    wrapped_in: Sequence[str] = ()
    peer: str = ""
    addresses: tuple[str, ...] = ()
    _process: "subprocess.Popen[bytes] | None" = None

    @property
    def address(self) -> str:
        """The node's first address."""
        return self.addresses[0]

    @property
    def _environment(self) -> dict[str, str]:
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.repo),
            "IPFS_PATH": str(self.repo),
            "IPFS_TELEMETRY": "off",
        }

    def configure(self, changes: Config) -> None:
        """Merge `changes` into the node's config file. They take effect at the next start."""
        path = self.repo / "config"
        path.write_text(json.dumps(merge_config(json.loads(path.read_text()), changes)))

    def start(self) -> None:
        """Start the daemon. After `kill`, it restarts with the same key and addresses."""
        self.api_socket.unlink(missing_ok=True)  # a killed daemon leaves it behind
        with (self.repo / "daemon.log").open("wb") as log:
            process = self._process = subprocess.Popen(
                [*self.wrapped_in, "ipfs", "daemon"],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        until(self.read_log, lambda text: "Daemon is ready" in text or process.poll() is not None, COMMAND_S_MAX)
        assert process.poll() is None, self.read_log()
        self.peer = json.loads((self.repo / "config").read_text())["Identity"]["PeerID"]
        listening = [text for text in self._run_text("swarm", "addrs", "listen").split() if text != "/p2p-circuit"]
        self.addresses = tuple(f"{address}/p2p/{self.peer}" for address in listening)
        self.configure({"Addresses": {"Swarm": listening}})

    def kill(self) -> None:
        """Kill the daemon without a graceful shutdown."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def run(self, *arguments: str | Path, timeout_s: float = COMMAND_S_MAX) -> bytes:
        """Run an `ipfs` command and return its output. Raise OSError if it fails, or TimeoutError."""
        try:
            result = subprocess.run(
                ["ipfs", *arguments],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=timeout_s,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise TimeoutError(str(error)) from None
        if result.returncode != 0:
            raise OSError(f"{result.stderr.decode(errors='replace')}\n{self.read_log()[-LOG_TAIL:]}")
        return result.stdout

    def _run_text(self, *arguments: str | Path) -> str:
        return self.run(*arguments).decode().strip()

    def read_log(self) -> str:
        """Return the daemon's output since its last start."""
        path = self.repo / "daemon.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def connect(self, address: str) -> None:
        """Dial an address that ends in `/p2p/PEER`."""
        self.run("swarm", "connect", address)

    def peers(self) -> set[str]:
        """Return the IDs of the connected peers."""
        return {address.rpartition("/")[2] for address in self._run_text("swarm", "peers").split()}

    def add(self, path: Path, *options: str) -> str:
        """Add a file or directory with the options of `ipfs add`, and return its CID."""
        return self._run_text("add", "--quieter", "--recursive", *options, path)

    def download(self, cid: str, path: Path, timeout_s: float = COMMAND_S_MAX) -> None:
        """Download a file to `path` from connected peers or DHT providers."""
        path.write_bytes(self.run("cat", cid, timeout_s=timeout_s))


@contextmanager
def kubo_node(
    directory: Path,
    *,
    swarm: Sequence[str] = (LOOPBACK,),
    reaches: Sequence[str] = ("127.0.0.0/8",),
    config: Config | None = None,
    wrapped_in: Sequence[str] = (),
) -> Generator[Kubo]:
    """Yield a running node whose repository is in `directory`. Skip the test if Kubo is not installed.

    `swarm` lists the listen addresses, `reaches` the IPv4 networks that the node may contact, and `config` additional
    configuration. `wrapped_in` is a command prefix such as `("ip", "netns", "exec", NAME)`. The DHT runs in "auto"
    mode: `{"Internal": {"Libp2pForceReachability": "public"}}` makes it a server, and "private" makes it a client.
    """
    require_tool("ipfs")
    directory.mkdir(parents=True, exist_ok=True)
    # A Unix socket is reachable from outside the node's network namespace. Its path must be short.
    with tempfile.TemporaryDirectory(prefix="kubo-") as socket_dir:
        node = Kubo(directory, Path(socket_dir, "api"), wrapped_in)
        node.run("init", "--profile=autoconf-off")
        node.configure(OFFLINE_CONFIG)
        node.configure(
            {
                "Addresses": {"Swarm": list(swarm), "API": [f"/unix{node.api_socket}"], "Gateway": []},
                "Swarm": {"AddrFilters": make_address_filters(reaches)},
            }
        )
        node.configure(config or {})
        try:
            node.start()
            yield node
        finally:
            node.kill()
