"""Tokens that open the page once, and the sessions that they begin."""

from itertools import count

import pytest

from coterie.dashboard.sessions import SESSIONS_MAX, TOKEN_S, TOKENS_MAX, Session, SessionStore


class Clock:
    """Monotonic seconds that stand still."""

    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def sessions(clock: Clock) -> SessionStore:
    numbers = count()
    return SessionStore(lambda: f"secret {next(numbers)}", clock)


def test_a_token_opens_the_page_once(sessions: SessionStore) -> None:
    token = sessions.issue_token()
    session = sessions.redeem_token(token)
    assert session is not None
    assert sessions.is_valid(*session)
    assert sessions.redeem_token(token) is None


def test_a_token_gets_old(sessions: SessionStore, clock: Clock) -> None:
    token = sessions.issue_token()
    clock.now += TOKEN_S
    assert sessions.redeem_token(token) is None


@pytest.mark.parametrize("token", ["", "secret 1", "another"])
def test_what_is_no_token_opens_nothing(sessions: SessionStore, token: str) -> None:
    sessions.issue_token()
    assert sessions.redeem_token(token) is None


def test_neither_half_of_a_session_is_enough(sessions: SessionStore) -> None:
    one, other = (sessions.redeem_token(sessions.issue_token()) for _ in range(2))
    assert one is not None
    assert other is not None
    assert not sessions.is_valid(one.cookie, "")
    assert not sessions.is_valid("", one.value)
    assert not sessions.is_valid("", "")
    assert not sessions.is_valid(one.cookie, other.value)


def test_the_oldest_session_makes_room(sessions: SessionStore) -> None:
    begun = [sessions.redeem_token(sessions.issue_token()) or Session("", "") for _ in range(SESSIONS_MAX + 1)]
    assert [sessions.is_valid(*session) for session in begun] == [False] + [True] * SESSIONS_MAX


def test_the_oldest_token_makes_room(sessions: SessionStore) -> None:
    tokens = [sessions.issue_token() for _ in range(TOKENS_MAX + 1)]
    assert [sessions.redeem_token(token) is not None for token in tokens] == [False] + [True] * TOKENS_MAX
