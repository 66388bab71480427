"""`BootstrapSystem` and `NATHelper`: peer discovery and network details from the daemon."""

from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from time import perf_counter
from typing import Any, ClassVar, cast

import anyio
import trio
from anyio.to_thread import run_sync

from coterie.client.calls.client import DaemonNotRunning, find_client
from coterie.p2p.awaitables import AwaitableResult
from coterie.p2p.public_ip import PublicIPDetector
from coterie.settings.declarations import IPFS_NODES
from coterie_protocols.errors import UserError


class BootstrapMethod(StrEnum):
    """A peer discovery method."""

    IPFS_BOOTSTRAP = "ipfs_bootstrap"
    CUSTOM_SERVER = "custom_server"
    LOCAL_DISCOVERY = "local_discovery"
    DHT = "dht"
    RELAY = "relay"


@dataclass(frozen=True, slots=True)
class BootstrapNode:
    """A node used to discover peers. Lower `priority` values are tried first; `timeout` is in seconds."""

    multiaddr: str
    method: str = BootstrapMethod.CUSTOM_SERVER
    priority: int = 5
    timeout: float = 10.0
    metadata: dict[str, Any] = field(default_factory=dict[str, Any])


class BootstrapSystem:
    """Peer discovery that triggers the daemon's own search and probes custom nodes with limited concurrency.

    A probe is a libp2p handshake that verifies the node's peer ID. To make the daemon use a node, add it to the
    `bootstrap` setting. `DEFAULT_IPFS_BOOTSTRAP` lists the public nodes that the daemon uses by default.
    `ip_detector` finds the public IP address. Probes use TCP, and cannot reach a node in a private libp2p network.
    """

    DEFAULT_IPFS_BOOTSTRAP: ClassVar[list[str]] = list(IPFS_NODES)

    def __init__(self, max_concurrent_attempts: int = 3) -> None:
        self.nodes: list[BootstrapNode] = []
        self.ip_detector = PublicIPDetector()
        self._max_concurrent = max(int(max_concurrent_attempts), 1)
        self._attempts: list[dict[str, Any]] = []

    def add_custom_server(self, multiaddr: str, priority: int = 3, timeout: float = 10.0) -> None:
        """Add a node by its multiaddr, such as /ip4/192.168.1.2/tcp/4001."""
        self.add_bootstrap_node(BootstrapNode(multiaddr, priority=priority, timeout=timeout))

    def add_bootstrap_node(self, node: BootstrapNode) -> None:
        """Add a node for `bootstrap` to probe."""
        self.nodes.append(node)

    async def bootstrap(self, max_nodes: int | None = 5, timeout: float = 30.0) -> dict[str, Any]:  # noqa: ASYNC109 - required for compatibility
        """Search for peers for at most `timeout` seconds, probing up to `max_nodes` of the added nodes.

        Return `success`, `public_ip`, `nat_type`, `successful_nodes`, `total_attempts` and `execution_time`. `success`
        is true if a peer answered or the daemon is connected to one.
        """
        start_time, first_attempt = perf_counter(), len(self._attempts)
        semaphore = anyio.Semaphore(self._max_concurrent)
        public_ip: str | None = None

        async def detect_ip() -> None:
            nonlocal public_ip
            public_ip = await self.ip_detector.get_public_ip()

        with anyio.move_on_after(timeout):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(detect_ip)
                tasks.start_soon(self._bootstrap_daemon)
                for node in sorted(self.nodes, key=lambda node: node.priority)[:max_nodes]:
                    tasks.start_soon(self._probe_node, node, semaphore)
        reached = {attempt["multiaddr"] for attempt in self._attempts[first_attempt:] if attempt["status"] == "success"}
        for peer in await run_sync(_list_members):
            if peer.connected and not any(address.endswith(peer.peer_id) for address in reached):
                reached.add(peer.multiaddr)
                self._record_attempt(peer.multiaddr, "existing connection", "success", 0.0, "")
        return {
            "success": bool(reached or _get_network_report("connections").get("strangers")),
            "public_ip": public_ip,
            "nat_type": str(NATHelper.detect_nat_type()),
            "successful_nodes": len(reached),
            "total_attempts": len(self._attempts) - first_attempt,
            "execution_time": perf_counter() - start_time,
        }

    def get_bootstrap_history(self) -> list[dict[str, Any]]:
        """Return all attempts.

        Each has `multiaddr`, `status` (success, failed or timeout), `duration` in seconds and `error`.
        """
        return [dict(attempt) for attempt in self._attempts]

    async def _bootstrap_daemon(self) -> None:
        try:
            report = await run_sync(find_client(None).bootstrap, abandon_on_cancel=True)
        except UserError:
            return  # Without a daemon, only the custom nodes are probed.
        for attempt in report["tries"]:
            if attempt["address"]:
                status = {"connected": "success", "timeout": "timeout"}.get(attempt["outcome"], "failed")
                address = _join_address(attempt["address"], attempt["peer"])
                self._record_attempt(address, attempt["method"], status, attempt["duration_s"], attempt["reason"])

    async def _probe_node(self, node: BootstrapNode, semaphore: anyio.Semaphore) -> None:
        async with semaphore:
            start_time, status, error = perf_counter(), "timeout", "the search ended before the node answered"
            try:
                # py-libp2p needs trio, and the caller may use asyncio.
                status, error = await run_sync(trio.run, _probe, node, abandon_on_cancel=True)
            finally:
                self._record_attempt(node.multiaddr, str(node.method), status, perf_counter() - start_time, error)

    def _record_attempt(self, multiaddr: str, method: str, status: str, duration: float, error: str) -> None:
        attempt = {"multiaddr": multiaddr, "method": method, "status": status, "duration": duration, "error": error}
        self._attempts.append(attempt)


async def _probe(node: BootstrapNode) -> tuple[str, str]:
    """Return the status and the error of a handshake with the node."""
    from coterie.node.network.probe import DiscoveryError, probe_peer  # py-libp2p takes a second to import

    with trio.move_on_after(node.timeout):
        try:
            await probe_peer(str(node.multiaddr).strip())
        except DiscoveryError as error:
            return "failed", str(error)
        return "success", ""
    return "timeout", f"no libp2p peer answered within {node.timeout:g} s"


@cache
def get_bootstrap_system() -> BootstrapSystem:
    """Return the process-wide instance."""
    return BootstrapSystem()


@dataclass(frozen=True, slots=True)
class DiscoveredPeer:
    """Another member of the coterie. `multiaddr` is its best known address, including its peer ID."""

    peer_id: str
    name: str
    multiaddr: str
    connected: bool


class PeerDiscoveryCoordinator:
    """Access to the peers that the daemon has found with any discovery method."""

    async def discover_peers(self) -> list[DiscoveredPeer]:
        """Return the other members, after a search for those that are not connected. Without a daemon, return []."""
        peers = await run_sync(_list_members)
        if all(peer.connected for peer in peers):
            return peers
        await run_sync(find_client(None).bootstrap, abandon_on_cancel=True)
        return await run_sync(_list_members)


@cache
def get_peer_discovery_coordinator() -> PeerDiscoveryCoordinator:
    """Return the process-wide instance."""
    return PeerDiscoveryCoordinator()


class NATHelper:
    """Access to the daemon's NAT detection and port mapping status."""

    @staticmethod
    def detect_nat_type() -> AwaitableResult:
        """Return the NAT type, with or without `await`: open, cone, symmetric or unknown."""
        return AwaitableResult(_get_network_report("nat").get("nat", "unknown"))

    @staticmethod
    def request_port_mapping(
        internal_port: int, external_port: int, protocol: str = "tcp", lifetime: int = 3600
    ) -> AwaitableResult:
        """Return whether the router forwards this port: True or False when awaited, else a true or false value.

        No mapping is created: the daemon only maps and renews its own port.
        """
        external = _get_network_report("mapping").get("external") or ""
        return AwaitableResult(protocol.lower() == "tcp" and external.endswith(f":{external_port}"))


def _get_network_report(section: str) -> dict[str, Any]:
    """Return a section of the daemon's network report, or an empty dict without a daemon or in a job."""
    try:
        return cast(dict[str, Any], find_client(None).network()["report"].get(section) or {})
    except DaemonNotRunning:
        return {}


def _list_members() -> list[DiscoveredPeer]:
    """Return the other members, or an empty list without a daemon or in a job."""
    with suppress(DaemonNotRunning):
        return [
            DiscoveredPeer(
                member["peer"],
                member["name"],
                _join_address(member["reached_at"] or next(iter(member["addresses"]), ""), member["peer"]),
                member["connected"],
            )
            for member in find_client(None).members()["members"]
            if member["state"] != "self"
        ]
    return []


def _join_address(address: str, peer: str | None) -> str:
    return address if not peer or address.endswith(peer) else f"{address}/p2p/{peer}"
