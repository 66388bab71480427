"""Keeps jobs from using up the rate limit that they share with the poller and the reporter."""

import hashlib
from dataclasses import dataclass, field
from http import HTTPStatus
from math import ceil
from typing import Final

import httpx
import trio

from coterie.features.relay.grant import RelayError
from coterie.forge.client.rate_limits import RESERVED_FRACTION, RateLimiter, classify_bucket
from coterie.forge.client.write_budget import WriteBudget
from coterie_protocols.bounded_cache import BoundedCache

RESERVED_FROM_JOBS: Final = RESERVED_FRACTION + 0.05
"""The fraction of each limit that jobs leave unused. They stop before the poller, which stops before the reporter."""
CREDENTIALS_MAX: Final = 256


@dataclass(slots=True)
class JobQuota:
    """What is left of each credential's rate limits, according to the forge's last answers to this relay."""

    _limits: BoundedCache[bytes, RateLimiter] = field(default_factory=lambda: BoundedCache(CREDENTIALS_MAX))

    def watch(self, http: httpx.AsyncClient) -> None:
        """Record the limits in every response that `http` receives."""
        http.event_hooks["response"].append(self._record)

    def require(self, authorization: str, path: str) -> None:
        """Raise RelayError if a job's API request for `path` would use the reserve of a credential."""
        limits = self._limits.get(_hash(authorization)) if authorization else None
        if limits and (wait_s := limits.compute_wait_s(classify_bucket(path), trio.current_time())):
            raise RelayError(
                f"API rate limit exceeded: Coterie keeps the last {RESERVED_FROM_JOBS:.0%} of its credential's limit "
                f"for polling and commit statuses; retry in {ceil(wait_s)} s, or give this step a token of your own",
                retry_after_s=ceil(wait_s),
            )

    def spend_write(self, authorization: str, budget: WriteBudget) -> None:
        """Count a job's write, or raise RelayError if it would use the reserve for results.

        Only a forge that reports rate limits has a limit on writes.
        """
        if self._limits.get(_hash(authorization)) is None:
            return
        now = trio.current_time()
        if wait_s := ceil(budget.find_job_time(now) - now):
            raise RelayError(  # in GitHub's wording, which clients look for
                "You have exceeded a secondary rate limit: Coterie keeps the last writes of its credential for "
                f"commit statuses; retry in {wait_s} s, or give this step a token of your own",
                HTTPStatus.TOO_MANY_REQUESTS,
                retry_after_s=wait_s,
            )
        budget.record(now, is_job=True)

    async def _record(self, response: httpx.Response) -> None:
        if bucket := response.headers.get("x-ratelimit-resource"):
            key = _hash(response.request.headers.get("authorization", ""))
            limits = self._limits.get(key) or self._limits.put(key, RateLimiter(RESERVED_FROM_JOBS))
            limits.update_bucket(bucket, response.headers, trio.current_time())


def _hash(authorization: str) -> bytes:
    return hashlib.sha256(authorization.encode()).digest()
