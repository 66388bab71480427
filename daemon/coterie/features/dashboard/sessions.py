"""Dashboard authentication: single-use sign-in tokens and the sessions they are exchanged for."""

import hmac
from collections.abc import Callable
from typing import Final, NamedTuple

import trio

from coterie_protocols.bounded_cache import BoundedCache

TOKEN_S: Final = 300.0
"""Lifetime of an unused token; long enough to set up an SSH tunnel first."""
TOKENS_MAX: Final = 16
SESSIONS_MAX: Final = 64
"""Limits on stored tokens and sessions. The oldest are evicted first."""


class Session(NamedTuple):
    """The two secrets that a browser must present with every request.

    Browsers send cookies to every port of a host, so other local servers can see `cookie`. `value` is visible only to
    the dashboard's origin.
    """

    cookie: str
    value: str


class _Token(NamedTuple):
    expires_at: float
    used: trio.Event


class SessionStore:
    """In-memory tokens and sessions of a daemon. `now` returns monotonic time in seconds."""

    def __init__(self, generate_secret: Callable[[], str], now: Callable[[], float]) -> None:
        self._generate_secret = generate_secret
        self._now = now
        self._tokens = BoundedCache[str, _Token](TOKENS_MAX, lru=False)
        self._values = BoundedCache[str, str](SESSIONS_MAX, lru=False)

    def issue_token(self) -> str:
        token = self._generate_secret()
        self._tokens.put(token, _Token(self._now() + TOKEN_S, trio.Event()))
        return token

    def redeem_token(self, token: str) -> Session | None:
        """Consume the token and return a new session, or None if the token is unknown or expired."""
        entry = self._tokens.get(token)
        self._tokens.discard(token)
        if entry is None or entry.expires_at <= self._now():
            return None
        entry.used.set()
        session = Session(self._generate_secret(), self._generate_secret())
        self._values.put(session.cookie, session.value)
        return session

    async def wait_until_used(self, token: str) -> None:
        """Wait until the token is redeemed. Return immediately if it is no longer stored."""
        if (entry := self._tokens.get(token)) is not None:
            await entry.used.wait()

    def is_valid(self, cookie: str, value: str) -> bool:
        """Return whether `cookie` and `value` belong to the same session."""
        expected = self._values.get(cookie)
        return expected is not None and hmac.compare_digest(expected.encode(), value.encode())
