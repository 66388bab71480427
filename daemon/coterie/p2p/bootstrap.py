"""`BootstrapSystem`, `PublicIPDetector`, `NATHelper`: how this machine finds others, as its daemon knows it."""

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

NAMES: Final = ("ip4", "ip6", "dns", "dns4", "dns6")


class Answer(str):
    """A text that is empty where nothing is known. Scripts that `await` it get `value`, and so do those that don't."""

    __slots__ = ("value",)
    value: str | bool | None

    def __new__(cls, value: str | bool | None) -> "Answer":
        """`value` is what is awaited."""
        answer = super().__new__(cls, value or "")
        answer.value = value
        return answer

    def __await__(self) -> Generator[Any, None, Any]:
        """Takes no time: the daemon knew it already."""
        return self.value
        yield  # what makes it awaitable


class BootstrapMethod(StrEnum):
    """Ways to find others."""

    IPFS_BOOTSTRAP = "ipfs_bootstrap"
    CUSTOM_SERVER = "custom_server"
    LOCAL_DISCOVERY = "local_discovery"
    DHT = "dht"
    RELAY = "relay"


@dataclass(frozen=True, slots=True)
class BootstrapNode:
    """A node that others can be found through. Lower `priority` is tried sooner, for `timeout` seconds at most."""

    multiaddr: str
    method: str = BootstrapMethod.CUSTOM_SERVER
    priority: int = 5
    timeout: float = 10.0
    metadata: dict[str, Any] = field(default_factory=dict[str, Any])


class BootstrapSystem:
    """Has the daemon look for members, and tries the nodes that a program names, a few at a time.

    A node that answers is known to be there. So that the daemon uses it, name it in the setting `bootstrap`.
    """

    def __init__(self, max_concurrent_attempts: int = 3) -> None:
        self.nodes: list[BootstrapNode] = []
        self._room = max(int(max_concurrent_attempts), 1)
        self._tried: list[dict[str, Any]] = []

    def add_custom_server(self, multiaddr: str, priority: int = 3, timeout: float = 10.0) -> None:
        """Adds a node by its address, such as /ip4/192.168.1.2/tcp/4001."""
        self.add_bootstrap_node(BootstrapNode(multiaddr, priority=priority, timeout=timeout))

    def add_bootstrap_node(self, node: BootstrapNode) -> None:
        """Adds a node."""
        self.nodes.append(node)

    async def bootstrap(self, max_nodes: int | None = 5, timeout: float = 30.0) -> dict[str, Any]:  # noqa: ASYNC109 - as they have it
        """Looks for others for `timeout` seconds at most; of the nodes that were added it tries `max_nodes`."""
        began, before = perf_counter(), len(self._tried)
        room = anyio.Semaphore(self._room)
        with anyio.move_on_after(timeout):
            await self._ask_daemon()
            async with anyio.create_task_group() as tasks:
                for node in sorted(self.nodes, key=lambda node: node.priority)[:max_nodes]:
                    tasks.start_soon(self._try, node, room)
        return {
            "success": self._answered(before) > 0,
            "public_ip": PublicIPDetector().get_public_ip().value,
            "nat_type": str(NATHelper.detect_nat_type()),
            "successful_nodes": self._answered(before),
            "total_attempts": len(self._tried) - before,
            "execution_time": perf_counter() - began,
        }

    def get_bootstrap_history(self) -> list[dict[str, Any]]:
        """Lists the tries: `multiaddr`, `status` (success, failed or timeout), `duration` in seconds, and `error`."""
        return [dict(each) for each in self._tried]

    def _answered(self, since: int) -> int:
        return sum(each["status"] == "success" for each in self._tried[since:])

    async def _ask_daemon(self) -> None:
        client = find_client(None)
        try:
            found = await run_sync(client.bootstrap, abandon_on_cancel=True)
        except UserError:
            return  # without a daemon there are the program's own nodes
        for each in found["tries"]:
            if each["address"]:
                status = "success" if each["outcome"] == "connected" else "failed"
                self._note(each["address"], each["method"], status, each["duration_s"], each["reason"])

    async def _try(self, node: BootstrapNode, room: anyio.Semaphore) -> None:
        async with room:
            began, status, error = perf_counter(), "timeout", ""
            try:
                host, port = _host_and_port(node.multiaddr)
                with anyio.move_on_after(node.timeout):
                    async with await anyio.connect_tcp(host, port):
                        status = "success"
            except (OSError, ValueError) as refusal:
                status, error = "failed", str(refusal)
            finally:
                self._note(node.multiaddr, str(node.method), status, perf_counter() - began, error)

    def _note(self, multiaddr: str, method: str, status: str, duration: float, error: str) -> None:
        told = {"multiaddr": multiaddr, "method": method, "status": status, "duration": duration, "error": error}
        self._tried.append(told)


@cache
def get_bootstrap_system() -> BootstrapSystem:
    """The one of this process."""
    return BootstrapSystem()


class PublicIPDetector:
    """Tells this machine's address as others see it. The daemon asks the services that its settings name."""

    def get_public_ip(self, prefer_ipv6: bool = False, force_refresh: bool = False) -> Answer:
        """The address that the daemon found out, which renews it by itself; None to those who await it, else empty,
        where there is none."""
        found = _network("public_ip")
        kinds = ("ipv6", "ipv4") if prefer_ipv6 else ("ipv4", "ipv6")
        return Answer(next((found[kind] for kind in kinds if found.get(kind)), None))


class NATHelper:
    """Tells how the router of this machine treats connections."""

    @staticmethod
    def detect_nat_type() -> Answer:
        """open, cone, symmetric or unknown."""
        return Answer(_network("nat").get("nat", "unknown"))

    @staticmethod
    def request_port_mapping(
        internal_port: int, external_port: int, protocol: str = "tcp", lifetime: int = 3600
    ) -> Answer:
        """Does the router forward this port? The daemon has it forward its own, and keeps that alive; no others."""
        external = _network("mapping").get("external") or ""
        return Answer(protocol.lower() == "tcp" and external.endswith(f":{external_port}"))


def _network(part: str) -> dict[str, Any]:
    """A part of the daemon's report on its network; empty without a daemon."""
    try:
        return cast(dict[str, Any], find_client(None).network()["report"].get(part) or {})
    except DaemonNotRunning:
        return {}


def _host_and_port(multiaddr: str) -> tuple[str, int]:
    """Raises ValueError for an address that is not of TCP."""
    parts = str(multiaddr).strip("/").split("/")
    if len(parts) < 4 or parts[0] not in NAMES or parts[2] != "tcp":
        raise ValueError(f"{multiaddr!r} is not of the form /ip4/HOST/tcp/PORT")
    return parts[1], int(parts[3])
