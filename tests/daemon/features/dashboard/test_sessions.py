"""Tests single-use login tokens and the sessions that they create."""

from itertools import count

import pytest

from coterie.features.dashboard.sessions import SESSIONS_MAX, TOKEN_S, TOKENS_MAX, Session, SessionStore


class FakeClock:
    """A monotonic clock that the test advances manually."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def sessions(clock: FakeClock) -> SessionStore:
    numbers = count()
    return SessionStore(lambda: f"secret {next(numbers)}", clock)


def test_token_is_single_use(sessions: SessionStore) -> None:
    token = sessions.issue_token()
    session = sessions.redeem_token(token)
    assert session is not None
    assert sessions.is_valid(*session)
    assert sessions.redeem_token(token) is None


def test_token_expires(sessions: SessionStore, clock: FakeClock) -> None:
    token = sessions.issue_token()
    clock.now += TOKEN_S
    assert sessions.redeem_token(token) is None


@pytest.mark.parametrize("token", ["", "secret 1", "another"])
def test_rejects_unknown_token(sessions: SessionStore, token: str) -> None:
    sessions.issue_token()
    assert sessions.redeem_token(token) is None


def test_session_requires_both_cookie_and_header_value(sessions: SessionStore) -> None:
    one, other = (sessions.redeem_token(sessions.issue_token()) for _ in range(2))
    assert one is not None
    assert other is not None
    assert not sessions.is_valid(one.cookie, "")
    assert not sessions.is_valid("", one.value)
    assert not sessions.is_valid("", "")
    assert not sessions.is_valid(one.cookie, other.value)


def test_oldest_session_is_evicted(sessions: SessionStore) -> None:
    created = [sessions.redeem_token(sessions.issue_token()) or Session("", "") for _ in range(SESSIONS_MAX + 1)]
    assert [sessions.is_valid(*session) for session in created] == [False] + [True] * SESSIONS_MAX


def test_oldest_token_is_evicted(sessions: SessionStore) -> None:
    tokens = [sessions.issue_token() for _ in range(TOKENS_MAX + 1)]
    assert [sessions.redeem_token(token) is not None for token in tokens] == [False] + [True] * TOKENS_MAX
