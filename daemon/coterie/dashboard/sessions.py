"""Lets browsers use the page: by tokens that open it once, and by the sessions that they get for them."""

import hmac
from collections.abc import Callable
from typing import Final, NamedTuple

import trio

from coterie_protocols.bounded_cache import BoundedCache

TOKEN_S: Final = 300.0
"""A token that nobody has used by then opens nothing. Over ssh a tunnel has to be made first."""
TOKENS_MAX: Final = 16
SESSIONS_MAX: Final = 64
"""The sessions and the tokens that are kept; with more of them the oldest end."""


class Session(NamedTuple):
    """The secrets that a browser has to show with each request.

    Browsers send cookies to every port of a host, so others get to see `cookie`; `value` stays with the page's port.
    """

    cookie: str
    value: str


class _Token(NamedTuple):
    expires_at: float
    used: trio.Event


class Sessions:
    """The tokens and sessions of one daemon, which end with it. `draw` gives a new secret, `now` monotonic seconds."""

    def __init__(self, draw: Callable[[], str], now: Callable[[], float]) -> None:
        self._draw = draw
        self._now = now
        self._tokens = BoundedCache[str, _Token](TOKENS_MAX, lru=False)
        self._values = BoundedCache[str, str](SESSIONS_MAX, lru=False)

    def token(self) -> str:
        """A new token."""
        token = self._draw()
        self._tokens.put(token, _Token(self._now() + TOKEN_S, trio.Event()))
        return token

    def begin(self, token: str) -> Session | None:
        """The session that a token opens; the token is used up."""
        known = self._tokens.get(token)
        self._tokens.discard(token)
        if known is None or known.expires_at <= self._now():
            return None
        known.used.set()
        session = Session(self._draw(), self._draw())
        self._values.put(session.cookie, session.value)
        return session

    async def wait_until_used(self, token: str) -> None:
        """Returns once the token has opened the page, or will never do so again."""
        if (known := self._tokens.get(token)) is not None:
            await known.used.wait()

    def knows(self, cookie: str, value: str) -> bool:
        """Do these two belong to one session?"""
        known = self._values.get(cookie)
        return known is not None and hmac.compare_digest(known.encode(), value.encode())
