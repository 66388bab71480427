"""Serves the tools over HTTP on this machine's loopback, for agents that cannot start the command themselves.

Every user and every job with a network reaches a port of loopback, and so does any page in a browser. So each request
has to bring a token; the protocol's library refuses hosts and origins that are not this machine.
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

from coterie.cli.render.output import say
from coterie.system.given_file import read_given
from coterie_protocols.errors import UserError

HOST: Final = "127.0.0.1"
TOKEN_BYTES: Final = 32
TOKEN_CHARS_MIN: Final = 20
TOKEN_CHARS_MAX: Final = 1000
_REFUSED: Final = b"this needs the header `Authorization: Bearer TOKEN`, with the token of `coterie mcp --http`\n"

Scope = Mapping[str, Any]
Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]
App = Callable[[Any, Receive, Send], Awaitable[None]]


def serve_http(server: MCPServer[Any], port: int, token_file: Path | None) -> None:
    """Answers agents until the process is ended. Raises UserError for a port that is taken, and for a weak token."""
    token = _read_token(token_file) if token_file else token_urlsafe(TOKEN_BYTES)
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((HOST, port))
        except OSError as error:
            raise UserError(f"port {port} cannot be used: {error.strerror}", "name another one, or 0 for any") from None
        say(f"agents find this at http://{HOST}:{listener.getsockname()[1]}/mcp")
        say(f"they send the header: Authorization: Bearer {f'(what is in {token_file})' if token_file else token}")
        config = Config()
        config.bind = [f"fd://{listener.detach()}"]
        config.errorlog = None
        trio.run(serve, guarded(server.streamable_http_app(host=HOST), token), config)


def guarded(app: App, token: str) -> App:
    """Lets only requests with the token through."""
    wanted = f"Bearer {token}".encode()

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan" or compare_digest(_authorization(scope), wanted):
            await app(scope, receive, send)
        elif scope["type"] == "http":
            headers = [(b"content-type", b"text/plain"), (b"www-authenticate", b"Bearer")]
            await send({"type": "http.response.start", "status": 401, "headers": headers})
            await send({"type": "http.response.body", "body": _REFUSED})
        else:
            await send({"type": "websocket.close"})

    return answer


def _authorization(scope: Scope) -> bytes:
    return next((bytes(value) for name, value in scope["headers"] if name.lower() == b"authorization"), b"")


def _read_token(file: Path) -> str:
    """The token that somebody chose. Raises UserError for one that can be guessed."""
    hint = "make one: openssl rand -hex 32"
    token = read_given(file, TOKEN_CHARS_MAX, hint).decode(errors="replace").strip()
    if len(token) < TOKEN_CHARS_MIN or not token.isascii() or not token.isprintable() or " " in token:
        raise UserError(f"{file}: a token has at least {TOKEN_CHARS_MIN} letters and digits, and no blanks", hint)
    return token
