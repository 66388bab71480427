"""Routes HTTP requests through the proxy set in the engine's environment, or directly to the server."""

from collections.abc import Mapping
from ssl import SSLContext
from typing import Final

import httpx

from coterie.engine.failures import ConfigurationFailure
from coterie.formats.no_proxy import matches_no_proxy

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
    """Return whether NO_PROXY matches the URL."""
    return matches_no_proxy(url.host, url.port or _PORTS.get(url.scheme), no_proxy)
