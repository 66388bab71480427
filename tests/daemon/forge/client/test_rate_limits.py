"""Tests for the client-side rate limiter."""

import pytest

from coterie.forge.client.rate_limits import MINUTE_POINTS_MAX, WAIT_S_MAX, RateLimiter, classify_bucket
from coterie.forge.client.write_budget import HOUR_WRITES_MAX

DATE = "Tue, 22 Dec 2026 21:00:00 GMT"
RESET = "1797973260"  # a minute later


def make_headers(remaining, limit=5000, **extra):
    base = {"date": DATE, "x-ratelimit-limit": str(limit), "x-ratelimit-remaining": str(remaining)}
    return {**base, "x-ratelimit-reset": RESET, **extra}


def test_backoff_doubles_up_to_an_hour_without_retry_after():
    limits, now, waits = RateLimiter(), 0.0, []
    for _ in range(8):
        waits.append(limits.record_response("core", 429, {}, "", now))
        now += limits.compute_wait_s("core", now)
    assert waits == [60, 120, 240, 480, 960, 1920, WAIT_S_MAX, WAIT_S_MAX]
    limits.record_response("core", 200, {}, "", now)
    assert limits.record_response("core", 429, {}, "", now) == 60


def test_buckets_are_independent():
    limits = RateLimiter()
    limits.record_response("graphql", 200, make_headers(0), "", 100.0)
    assert (limits.compute_wait_s("graphql", 100.0), limits.compute_wait_s("core", 100.0)) == (60, 0)
    assert limits.compute_wait_s("graphql", 161.0) == 0


def test_local_clock_skew_does_not_affect_the_wait():
    limits = RateLimiter()
    assert limits.record_response("core", 403, make_headers(0), "API rate limit exceeded", 5.0) == 61


def test_the_per_minute_limit_applies_only_to_rate_limited_hosts():
    free, limited = RateLimiter(), RateLimiter()
    limited.record_response("core", 200, make_headers(4000), "", 0.0)
    for limits in (free, limited):
        for number in range(MINUTE_POINTS_MAX):
            limits.record_request(number / 100)
    assert (free.compute_wait_s("core", 10.0), limited.compute_wait_s("core", 10.0)) == (0, 50)


def test_writes_are_limited_per_hour():
    limits = RateLimiter()
    for number in range(HOUR_WRITES_MAX):
        limits.record_request(float(number), writes=True)
    assert (limits.compute_wait_s("core", 500.0, writes=True), limits.compute_wait_s("core", 500.0)) == (3100, 0)
    limits.record_request(3601.0, writes=True)
    assert limits.compute_wait_s("core", 3602.0, writes=True) == 0


@pytest.mark.parametrize(
    ("path", "bucket"),
    [("/repos/a/b", "core"), ("/search/code", "code_search"), ("/search/issues", "search"), ("/graphql", "graphql")],
)
def test_each_path_has_its_bucket(path, bucket):
    assert classify_bucket(path) == bucket


def test_writes_to_a_host_without_limits_are_not_throttled() -> None:
    limits = RateLimiter(is_unlimited_by_default=True)
    for _ in range(1000):
        limits.record_request(0.0, writes=True)
    assert limits.compute_wait_s("core", 0.0, writes=True) == 0
