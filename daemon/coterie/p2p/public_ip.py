"""`PublicIPDetector`: this machine's public IP address, from the daemon or from lookup services."""

from collections.abc import Iterable
from random import Random
from time import monotonic
from typing import ClassVar, Final
from urllib.parse import urlsplit

import trio
from anyio.to_thread import run_sync

from coterie.client.calls.client import DaemonNotRunning, find_client
from coterie.p2p.awaitables import AwaitableResult, DeferredResult, is_in_event_loop
from coterie.settings.declarations import IP_SERVICES

CACHE_S: Final = 3600.0


class PublicIPDetector:
    """Finds this machine's public IP address. `timeout` limits each request, in seconds.

    `services` are URLs that respond with the caller's address as plain text. If they are omitted, the address comes
    from the daemon or, without a daemon, from `DEFAULT_SERVICES`. Two services must agree, unless there is only one.
    An answer counts only if it is a public address of the IP version over which the service was reached.
    """

    DEFAULT_SERVICES: ClassVar[list[str]] = [url.replace("//api6.", "//api64.") for url in IP_SERVICES]

    def __init__(self, services: Iterable[str] | None = None, timeout: float = 5.0) -> None:
        self.services = [services] if isinstance(services, str) else None if services is None else list(services)
        self.timeout = timeout
        self._cache: dict[bool, tuple[str, float]] = {}

    def get_public_ip(self, prefer_ipv6: bool = False, force_refresh: bool = False) -> AwaitableResult:
        """Return the address. If it is unknown, the result is an empty string, or None when awaited.

        The services' answer is cached for an hour, unless `force_refresh` is set. The daemon refreshes its own answer.
        Inside an event loop, the services are queried only if the result is awaited. Raise ValueError if a service is
        not an HTTP or HTTPS URL.
        """
        if self.services is None:
            try:
                report = find_client(None).network()["report"]["public_ip"]
            except DaemonNotRunning:
                pass
            else:
                ipv4, ipv6 = (report["ipv4"], report["ipv6"]) if report else (None, None)
                return AwaitableResult((ipv6 or ipv4) if prefer_ipv6 else (ipv4 or ipv6))
        address, expires_at = self._cache.get(prefer_ipv6, (None, 0.0))
        if address and not force_refresh and monotonic() < expires_at:
            return AwaitableResult(address)
        services = [_require_url(url) for url in (self.DEFAULT_SERVICES if self.services is None else self.services)]

        def query() -> str | None:
            return trio.run(self._query, services, prefer_ipv6) if services else None

        if is_in_event_loop():
            return DeferredResult(lambda: run_sync(query, abandon_on_cancel=True))
        return AwaitableResult(query())

    async def _query(self, services: list[str], prefer_ipv6: bool) -> str | None:
        # Imported here, because py-libp2p takes a second to import.
        from coterie.node.network.reachability.public_ip import IPV4, IPV6, collect_votes, create_ip_service_client

        lookup = create_ip_service_client(self.timeout).lookup
        for family in (IPV6, IPV4) if prefer_ipv6 else (IPV4, IPV6):
            if address := (await collect_votes(services, family, lookup, Random())).get_winner():
                self._cache[prefer_ipv6] = str(address), monotonic() + CACHE_S
                return str(address)
        self._cache.pop(prefer_ipv6, None)
        return None


def _require_url(service: str) -> str:
    url = urlsplit(service)
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0:
        raise ValueError(f"invalid service {service!r}: expected a URL such as https://icanhazip.com")
    return service
