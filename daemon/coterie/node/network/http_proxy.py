"""The HTTP proxy in HTTPS_PROXY, and tunnels through it with CONNECT (RFC 9110, section 9.3.6).

Errors name the proxy by host and port only, and quote nothing that it sent, so that its credentials cannot reach a log.
"""

import os
import ssl
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

import h11
import trio

from coterie.formats.no_proxy import matches_no_proxy
from coterie_protocols.errors import UserError

RESPONSE_BYTES_MAX: Final = 16 * 1024
_PORTS: Final = {"http": 80, "https": 443}
UPSTREAM_FAILURE: Final = ", so it cannot reach that address"
"""The end of the errors that concern the destination rather than the proxy."""
_REFUSALS: Final = {
    403: ", so it may allow only port 443",
    407: ", so it needs other credentials",
    **dict.fromkeys((502, 503, 504), UPSTREAM_FAILURE),
}


class ProxyError(ConnectionError):
    """The proxy did not open a tunnel. The message is shown to the user."""


@dataclass(frozen=True, slots=True)
class HttpProxy:
    """An HTTP proxy. `authorization` is the value of the Proxy-Authorization header, if any."""

    host: str
    port: int
    uses_tls: bool = False
    authorization: bytes = field(default=b"", repr=False)
    no_proxy: str = ""

    def __str__(self) -> str:
        return f"the proxy {_format_authority(self.host, self.port)}"

    def applies_to(self, host: str, port: int) -> bool:
        return not matches_no_proxy(host, port, self.no_proxy)

    async def open_tunnel(self, host: str, port: int) -> trio.abc.Stream:
        """Return a stream to `host`, which the proxy resolves. Raise ProxyError. The caller limits the duration."""
        try:
            stream: trio.abc.Stream = await trio.open_tcp_stream(self.host, self.port)
        except (OSError, UnicodeError):
            raise ProxyError(f"{self} is unreachable") from None
        try:
            if self.uses_tls:
                stream = trio.SSLStream(stream, ssl.create_default_context(), server_hostname=self.host)
            await self._request_tunnel(stream, _format_authority(host, port))
        except BaseException:  # Includes cancellation: the caller does not own the stream yet.
            await trio.aclose_forcefully(stream)
            raise
        return stream

    async def _request_tunnel(self, stream: trio.abc.Stream, authority: str) -> None:
        client = h11.Connection(h11.CLIENT, max_incomplete_event_size=RESPONSE_BYTES_MAX)
        credentials = [(b"Proxy-Authorization", self.authorization)] if self.authorization else []
        try:
            headers = [(b"Host", authority.encode()), *credentials]
            await stream.send_all(client.send(h11.Request(method="CONNECT", target=authority, headers=headers)))
            while not isinstance(response := client.next_event(), h11.Response):
                if response is h11.NEED_DATA:
                    client.receive_data(bytes(await stream.receive_some(1)))  # What follows belongs to the tunnel.
                elif not isinstance(response, h11.InformationalResponse):
                    raise ProxyError(f"{self} closed the connection")
        except (h11.ProtocolError, trio.BrokenResourceError, UnicodeError) as error:
            is_tls = isinstance(error.__cause__, ssl.SSLError)
            raise ProxyError(f"{self} {'failed the TLS handshake' if is_tls else 'sent no HTTP response'}") from None
        if not 200 <= (status := response.status_code) < 300:
            raise ProxyError(f"{self} returned status {status}{_REFUSALS.get(status, '')}")


def read_proxy(env: Mapping[str, str]) -> HttpProxy | None:
    """Return the proxy that `env` sets, if any. Raise UserError if it is not an HTTP proxy."""
    text = (env.get("https_proxy") or env.get("HTTPS_PROXY") or "").strip()
    if not text:
        return None
    invalid = UserError("HTTPS_PROXY is not an HTTP proxy", "use the form http://USER:PASSWORD@proxy.example.org:3128")
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        port = url.port
    except ValueError:
        raise invalid from None
    # With an unescaped / in the password, the user name and the start of the password would pass as host and port.
    if url.scheme not in _PORTS or not url.hostname or "@" in url.path + url.query + url.fragment:
        raise invalid
    credentials = unquote_to_bytes(os.fsencode(f"{url.username}:{url.password or ''}"))
    authorization = b"Basic " + b64encode(credentials) if url.username else b""
    no_proxy = env.get("no_proxy") or env.get("NO_PROXY") or ""
    return HttpProxy(url.hostname, port or _PORTS[url.scheme], url.scheme == "https", authorization, no_proxy)


def _format_authority(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
