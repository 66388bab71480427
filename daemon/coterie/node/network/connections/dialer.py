"""Dials a peer at several addresses and keeps the first connection to succeed (Happy Eyeballs, RFC 8305).

py-libp2p's `connect` has no timeout, tries one address per transport and then backs off from the peer for a minute.
"""

import os
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Literal, cast

import structlog
import trio
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID

from coterie.node.network.addresses import CIRCUIT, Multiaddr, extract_ip, extract_relay_id
from coterie.node.network.connections.proxy_dialer import ProxyDialer
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.host_names import resolve_host
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.admission import Denylist
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

_NAMED_TCP_ADDRESS: Final = re.compile(r"/(?P<protocol>dns[46]?)/(?P<name>[^/]+)(?P<rest>/tcp/\d+(/p2p/\w+)?)")

Outcome = Literal["connected", "failed", "timeout", "outrun"]
"""The result of a dial. `outrun` means that another address connected first or the dial was cancelled."""

Connect = Callable[[Multiaddr, ID], Awaitable[object]]
"""Opens one connection to a peer at an address. py-libp2p's exceptions propagate."""


@dataclass(frozen=True, slots=True)
class DialAttempt:
    """A finished dial of one address. `method` names the initiator; `started_at` uses trio's clock."""

    peer: PeerId
    address: str
    method: str
    outcome: Outcome
    reason: str
    started_at: float
    duration_s: float
    is_proxied: bool = False


class Dialer:
    """The dialer shared by all components. Limits concurrent dials to `dials_max`."""

    def __init__(
        self, settings: NetworkSettings, swarm: Swarm, connections: ConnectionTable, counters: LiveCounters
    ) -> None:
        self._settings = settings
        self._connections = connections
        self._counters = counters
        self._denylist = Denylist(settings.deny)
        self._dials = trio.CapacityLimiter(settings.dials_max)
        self._pending: dict[PeerId, trio.Event] = {}
        self.dial_direct: Connect = swarm.dial_addr
        self.dial_relayed: Connect | None = None
        """Dials addresses that end in /p2p-circuit. If None, such dials fail."""
        self.proxy: ProxyDialer | None = None
        self.watchers: list[Callable[[DialAttempt], None]] = []
        """Callbacks invoked for every finished attempt."""

    async def dial(self, peer: PeerId, addresses: Sequence[Multiaddr], method: str) -> bool:
        """Dial `peer` and return whether it is connected. The duration is bounded by the timeouts and stagger delays.

        If another task is already dialing the peer, wait for its result first. This peer never dials itself, which a
        shared `bootstrap` list or the address of a member that uses it as a relay would otherwise cause.
        """
        local_peer = self._connections.local_peer
        if peer == local_peer:
            return False
        addresses = [address for address in addresses if extract_relay_id(str(address)) != local_peer]
        while (pending := self._pending.get(peer)) is not None:
            await pending.wait()
            if self._connections.get_session(peer):
                return True
        finished = self._pending[peer] = trio.Event()
        try:
            await self._race(peer, addresses, method)
        finally:
            del self._pending[peer]
            finished.set()
        return self._connections.get_session(peer) is not None

    def is_dialing(self, peer: PeerId) -> bool:
        return peer in self._pending

    async def _race(self, peer: PeerId, addresses: Sequence[Multiaddr], method: str) -> None:
        async with trio.open_nursery() as nursery:
            previous_failed = trio.Event()
            previous_failed.set()
            for address in addresses:
                failed = trio.Event()
                race = nursery.cancel_scope
                nursery.start_soon(self._dial_staggered, peer, address, method, previous_failed, failed, race)
                previous_failed = failed
            for address in addresses:
                if self.proxy and self.proxy.can_dial(peer, str(address)):
                    nursery.start_soon(self._dial_proxied, peer, address, method, self.proxy, nursery.cancel_scope)

    async def _dial_proxied(
        self, peer: PeerId, address: Multiaddr, method: str, proxy: ProxyDialer, race: trio.CancelScope
    ) -> None:
        """Dial through the proxy once the direct dials have had their head start. A firewall may never answer them."""
        await trio.sleep(self._settings.proxy_delay_s)
        async with self._dials:
            if await self._attempt(peer, address, method, proxy):
                race.cancel()

    async def _dial_staggered(
        self,
        peer: PeerId,
        address: Multiaddr,
        method: str,
        previous_failed: trio.Event,
        failed: trio.Event,
        race: trio.CancelScope,
    ) -> None:
        """Dial after the previous attempt fails or the stagger delay expires. The first success cancels the race."""
        with trio.move_on_after(self._settings.dial_stagger_s):
            await previous_failed.wait()
        async with self._dials:
            if await self._attempt(peer, address, method):
                race.cancel()
            else:
                failed.set()

    async def _attempt(self, peer: PeerId, address: Multiaddr, method: str, proxy: ProxyDialer | None = None) -> bool:
        started_at = trio.current_time()
        outcome: Outcome = "outrun"
        reason = ""
        settings = self._settings
        timeout_s = settings.relayed_dial_timeout_s if CIRCUIT in str(address) else settings.handshake_timeout_s
        self._counters.dials += 1
        try:
            with trio.fail_after(timeout_s):
                await self._connect(address, ID.from_base58(peer), proxy)
            outcome = "connected"
        except trio.TooSlowError:
            outcome, reason = "timeout", f"no response within {timeout_s:g} s"
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            outcome, reason = "failed", format_root_cause(error)
            if isinstance(find_root_cause(error), trio.TooSlowError):
                outcome, reason = "timeout", f"no response within {settings.dial_timeout_s:g} s"
        finally:
            duration_s = trio.current_time() - started_at
            self._notify_watchers(
                DialAttempt(peer, str(address), method, outcome, reason, started_at, duration_s, proxy is not None)
            )
        return outcome == "connected"

    async def _connect(self, address: Multiaddr, peer: ID, proxy: ProxyDialer | None = None) -> None:
        ip = extract_ip(str(address))
        if self._denylist.has_peer(PeerId(peer.to_base58())) or (ip and self._denylist.has_host(str(ip))):
            raise ConnectionError("blocked by the `deny` setting")
        if proxy is not None:
            await proxy.dial(address, peer)
        elif match := _NAMED_TCP_ADDRESS.fullmatch(str(address)):
            await self._connect_by_name(match["protocol"], match["name"], match["rest"], peer)
        elif CIRCUIT not in str(address):
            await self.dial_direct(address, peer)
        elif self.dial_relayed is not None:
            await self.dial_relayed(address, peer)
        else:
            raise ConnectionError("relaying is not available")

    async def _connect_by_name(self, protocol: str, name: str, rest: str, peer: ID) -> None:
        """Try the IP addresses of a host in turn, and raise the error of the last one."""
        ips = await resolve_host(protocol, name, self._settings.dns_server)
        *earlier, last = (Multiaddr(f"/ip{6 if ':' in ip else 4}/{ip}{rest}") for ip in ips)
        for address in earlier:
            try:
                with trio.fail_after(self._settings.handshake_timeout_s / len(ips)):
                    return await self._connect(address, peer)
            except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
                log.debug("dial attempt failed", address=str(address), reason=format_root_cause(error))
        return await self._connect(last, peer)

    def _notify_watchers(self, attempt: DialAttempt) -> None:
        if attempt.outcome in ("failed", "timeout"):
            log.debug("dial attempt failed", peer=attempt.peer, address=str(attempt.address), reason=attempt.reason)
            self._counters.dial_failures += 1
        for watcher in self.watchers:
            watcher(attempt)


def format_root_cause(error: BaseException) -> str:
    """Describe the root cause of `error`, such as "Connection refused"."""
    error = find_root_cause(error)
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or type(error).__name__


def find_root_cause(error: BaseException) -> BaseException:
    """Return the innermost exception of the chain."""
    while (cause := _get_cause(error)) is not None:
        error = cause
    return error


def _get_cause(error: BaseException) -> BaseException | None:
    if isinstance(error, BaseExceptionGroup):
        return cast("BaseExceptionGroup[BaseException]", error).exceptions[0]
    return error.__cause__
