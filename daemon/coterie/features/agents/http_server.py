"""Serves the tools over HTTP on the loopback interface, for agents that cannot start the command themselves.

Any local user, job with network access or web page can reach a loopback port, so every request needs a bearer token.
The MCP library also rejects non-local Host and Origin headers.
"""

import socket
from collections.abc import Awaitable, Callable, Mapping
from hmac import compare_digest
from pathlib import Path
from secrets import token_urlsafe
from typing import Any, Final

import trio
from hypercorn.config import Config
from hypercorn.trio import serve
from mcp.server.mcpserver import MCPServer

from coterie.cli.render.output import print_message
from coterie.system.input_files import read_input_file
from coterie.system.patches import patch
from coterie_protocols.errors import UserError

HOST: Final = "127.0.0.1"
TOKEN_BYTES: Final = 32
TOKEN_CHARS_MIN: Final = 20
TOKEN_CHARS_MAX: Final = 1000
_UNAUTHORIZED_BODY: Final = b"send the header `Authorization: Bearer TOKEN` with the token from `coterie mcp --http`\n"

Scope = Mapping[str, Any]
Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]
App = Callable[[Any, Receive, Send], Awaitable[None]]


def serve_http(server: MCPServer[Any], port: int, token_file: Path | None) -> None:
    """Serve until the process is terminated. Raise UserError if the port is unavailable or the token is weak."""
    token = _read_token(token_file) if token_file else token_urlsafe(TOKEN_BYTES)
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((HOST, port))
            listener.listen()  # a client may connect as soon as the URL is printed
        except OSError as error:
            raise UserError(
                f"cannot listen on port {port}: {error.strerror}", "choose another, or 0 for any port"
            ) from None
        print_message(f"listening on http://{HOST}:{listener.getsockname()[1]}/mcp")
        print_message(
            f"required header: Authorization: Bearer {f'(contents of {token_file})' if token_file else token}"
        )
        config = Config()
        patch(config, bind=[f"fd://{listener.detach()}"], errorlog=None)
        trio.run(serve, require_token(server.streamable_http_app(host=HOST), token), config)


def require_token(app: App, token: str) -> App:
    """Wrap an ASGI app so that it rejects requests without the token."""
    expected = f"Bearer {token}".encode()

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan" or compare_digest(_get_authorization(scope), expected):
            await app(scope, receive, send)
        elif scope["type"] == "http":
            headers = [(b"content-type", b"text/plain"), (b"www-authenticate", b"Bearer")]
            await send({"type": "http.response.start", "status": 401, "headers": headers})
            await send({"type": "http.response.body", "body": _UNAUTHORIZED_BODY})
        else:
            await send({"type": "websocket.close"})

    return answer


def _get_authorization(scope: Scope) -> bytes:
    return next((bytes(value) for name, value in scope["headers"] if name.lower() == b"authorization"), b"")


def _read_token(file: Path) -> str:
    """Read a token from a file. Raise UserError if it is weak or malformed."""
    hint = "generate one with: openssl rand -hex 32"
    token = read_input_file(file, TOKEN_CHARS_MAX, hint).decode(errors="replace").strip()
    if len(token) < TOKEN_CHARS_MIN or not token.isascii() or not token.isprintable() or " " in token:
        raise UserError(
            f"{file}: the token must have at least {TOKEN_CHARS_MIN} printable ASCII characters and no spaces", hint
        )
    return token
