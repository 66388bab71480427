"""Routes HTTP requests through the proxy set in the engine's environment, or directly to the server."""

import re
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from ssl import SSLContext
from typing import Final

import httpx

from coterie.engine.failures import ConfigurationFailure

_ENTRY: Final = re.compile(r"(?:\[([^]]+)]|([^:]*))(?::(\d+))?")
"""Matches a NO_PROXY entry, except for an IPv6 address without brackets."""

_PORTS: Final = {"http": 80, "https": 443}


def build_proxy_mounts(
    env: Mapping[str, str], limits: httpx.Limits, verify: SSLContext
) -> dict[str, httpx.AsyncBaseTransport]:
    """Return the httpx `mounts`: a transport for each proxied scheme. Raise ConfigurationFailure for a bad proxy."""
    variables = {name.lower(): value.strip() for name, value in env.items() if value.strip()}
    mounts: dict[str, httpx.AsyncBaseTransport] = {}
    for scheme in _PORTS:
        variable = f"{scheme}_proxy" if f"{scheme}_proxy" in variables else "all_proxy"
        if variable in variables:
            address = variables[variable]
            try:
                proxy = httpx.Proxy(address if "://" in address else f"http://{address}")
                proxied = httpx.AsyncHTTPTransport(proxy=proxy, limits=limits, verify=verify)
            except (ValueError, ImportError, httpx.InvalidURL) as error:
                raise ConfigurationFailure(f"{variable.upper()} is not a usable proxy: {error}") from None
            direct = httpx.AsyncHTTPTransport(limits=limits, verify=verify)
            mounts[f"{scheme}://"] = _ProxiedTransport(proxied, direct, variables.get("no_proxy", ""))
    return mounts


class _ProxiedTransport(httpx.AsyncBaseTransport):
    def __init__(self, proxied: httpx.AsyncHTTPTransport, direct: httpx.AsyncHTTPTransport, no_proxy: str) -> None:
        self._proxied = proxied
        self._direct = direct
        self._no_proxy = no_proxy

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        transport = self._direct if should_bypass_proxy(request.url, self._no_proxy) else self._proxied
        return await transport.handle_async_request(request)

    async def aclose(self) -> None:
        await self._proxied.aclose()
        await self._direct.aclose()


def should_bypass_proxy(url: httpx.URL, no_proxy: str) -> bool:
    """Return whether NO_PROXY matches the URL. As in curl, a domain includes its subdomains and `*` matches all.

    IP addresses and networks (10.0.0.0/8) are also supported, and each entry may have a port.
    """
    port = url.port or _PORTS.get(url.scheme)
    for entry in re.split(r"[\s,]+", no_proxy.lower()):
        parts = _ENTRY.fullmatch(entry)
        name = entry if parts is None else parts[1] or parts[2]
        entry_port = None if parts is None else parts[3]
        if (entry_port is None or int(entry_port) == port) and _matches_host(name, url.host.lower().rstrip(".")):
            return True
    return False


def _matches_host(name: str, host: str) -> bool:
    if name == "*":
        return True
    try:
        return ip_address(host) in ip_network(name, strict=False)
    except ValueError:
        domain = name.removeprefix("*").strip(".")
        return bool(domain) and (host == domain or host.endswith(f".{domain}"))
