"""`BootstrapSystem`, `PublicIPDetector` and `NATHelper`: peer discovery and network details from the daemon."""

from collections.abc import Generator
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from time import perf_counter
from typing import Any, Final, cast

import anyio
from anyio.to_thread import run_sync

from coterie.client.calls.client import DaemonNotRunning, find_client
from coterie_protocols.errors import UserError

HOST_PROTOCOLS: Final = ("ip4", "ip6", "dns", "dns4", "dns6")


class AwaitableResult(str):
    """A result that works with or without `await`.

    Used directly, it is a string that is empty if the result is unknown. Awaiting it returns `value`.
    """

    __slots__ = ("value",)
    value: str | bool | None

    def __new__(cls, value: str | bool | None) -> "AwaitableResult":
        result = super().__new__(cls, value or "")
        result.value = value
        return result

    def __await__(self) -> Generator[Any, None, Any]:
        """Return `value` without suspending."""
        return self.value
        yield  # Makes this method a generator.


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

    Probing only checks that a node is reachable. To make the daemon use a node, add it to the `bootstrap` setting.
    """

    def __init__(self, max_concurrent_attempts: int = 3) -> None:
        self.nodes: list[BootstrapNode] = []
        self._max_concurrent = max(int(max_concurrent_attempts), 1)
        self._attempts: list[dict[str, Any]] = []

    def add_custom_server(self, multiaddr: str, priority: int = 3, timeout: float = 10.0) -> None:
        """Add a node by its multiaddr, such as /ip4/192.168.1.2/tcp/4001."""
        self.add_bootstrap_node(BootstrapNode(multiaddr, priority=priority, timeout=timeout))

    def add_bootstrap_node(self, node: BootstrapNode) -> None:
        """Add a node for `bootstrap` to probe."""
        self.nodes.append(node)

    async def bootstrap(self, max_nodes: int | None = 5, timeout: float = 30.0) -> dict[str, Any]:  # noqa: ASYNC109 - required for compatibility
        """Search for peers for at most `timeout` seconds, probing up to `max_nodes` of the added nodes."""
        start_time, first_attempt = perf_counter(), len(self._attempts)
        semaphore = anyio.Semaphore(self._max_concurrent)
        with anyio.move_on_after(timeout):
            await self._bootstrap_daemon()
            async with anyio.create_task_group() as tasks:
                for node in sorted(self.nodes, key=lambda node: node.priority)[:max_nodes]:
                    tasks.start_soon(self._probe_node, node, semaphore)
        return {
            "success": self._count_successes(first_attempt) > 0,
            "public_ip": PublicIPDetector().get_public_ip().value,
            "nat_type": str(NATHelper.detect_nat_type()),
            "successful_nodes": self._count_successes(first_attempt),
            "total_attempts": len(self._attempts) - first_attempt,
            "execution_time": perf_counter() - start_time,
        }

    def get_bootstrap_history(self) -> list[dict[str, Any]]:
        """Return all attempts.

        Each has `multiaddr`, `status` (success, failed or timeout), `duration` in seconds and `error`.
        """
        return [dict(attempt) for attempt in self._attempts]

    def _count_successes(self, since: int) -> int:
        return sum(attempt["status"] == "success" for attempt in self._attempts[since:])

    async def _bootstrap_daemon(self) -> None:
        client = find_client(None)
        try:
            report = await run_sync(client.bootstrap, abandon_on_cancel=True)
        except UserError:
            return  # Without a daemon, only the custom nodes are probed.
        for attempt in report["tries"]:
            if attempt["address"]:
                status = "success" if attempt["outcome"] == "connected" else "failed"
                self._record_attempt(
                    attempt["address"], attempt["method"], status, attempt["duration_s"], attempt["reason"]
                )

    async def _probe_node(self, node: BootstrapNode, semaphore: anyio.Semaphore) -> None:
        async with semaphore:
            start_time, status, error = perf_counter(), "timeout", ""
            try:
                host, port = _parse_tcp_multiaddr(node.multiaddr)
                with anyio.move_on_after(node.timeout):
                    async with await anyio.connect_tcp(host, port):
                        status = "success"
            except (OSError, ValueError) as connect_error:
                status, error = "failed", str(connect_error)
            finally:
                self._record_attempt(node.multiaddr, str(node.method), status, perf_counter() - start_time, error)

    def _record_attempt(self, multiaddr: str, method: str, status: str, duration: float, error: str) -> None:
        attempt = {"multiaddr": multiaddr, "method": method, "status": status, "duration": duration, "error": error}
        self._attempts.append(attempt)


@cache
def get_bootstrap_system() -> BootstrapSystem:
    """Return the process-wide instance."""
    return BootstrapSystem()


class PublicIPDetector:
    """Access to this machine's public IP address, which the daemon looks up using the configured services."""

    def get_public_ip(self, prefer_ipv6: bool = False, force_refresh: bool = False) -> AwaitableResult:
        """Return the address last detected by the daemon, which refreshes it automatically.

        If it is unknown, the result is an empty string, or None when awaited.
        """
        addresses = _get_network_report("public_ip")
        kinds = ("ipv6", "ipv4") if prefer_ipv6 else ("ipv4", "ipv6")
        return AwaitableResult(next((addresses[kind] for kind in kinds if addresses.get(kind)), None))


class NATHelper:
    """Access to the daemon's NAT detection and port mapping status."""

    @staticmethod
    def detect_nat_type() -> AwaitableResult:
        """Return the NAT type: open, cone, symmetric or unknown."""
        return AwaitableResult(_get_network_report("nat").get("nat", "unknown"))

    @staticmethod
    def request_port_mapping(
        internal_port: int, external_port: int, protocol: str = "tcp", lifetime: int = 3600
    ) -> AwaitableResult:
        """Return whether the router forwards this port.

        No mapping is created: the daemon only maps and renews its own port.
        """
        external = _get_network_report("mapping").get("external") or ""
        return AwaitableResult(protocol.lower() == "tcp" and external.endswith(f":{external_port}"))


def _get_network_report(section: str) -> dict[str, Any]:
    """Return a section of the daemon's network report, or an empty dict if no daemon is running."""
    try:
        return cast(dict[str, Any], find_client(None).network()["report"].get(section) or {})
    except DaemonNotRunning:
        return {}


def _parse_tcp_multiaddr(multiaddr: str) -> tuple[str, int]:
    """Return the host and port. Raise ValueError if `multiaddr` is not a TCP address."""
    parts = str(multiaddr).strip("/").split("/")
    if len(parts) < 4 or parts[0] not in HOST_PROTOCOLS or parts[2] != "tcp":
        raise ValueError(f"{multiaddr!r} is not of the form /ip4/HOST/tcp/PORT")
    return parts[1], int(parts[3])
