"""Exponential backoff. Both functions are deterministic: for jitter, multiply the result by a random factor."""

import math


def compute_backoff(retries: int, base_s: float, max_s: float = math.inf, *, factor: float = 2.0) -> float:
    """Return `base_s * factor ** retries`, capped at `max_s`. `retries` counts from 0 and may be arbitrarily large."""
    try:
        return min(max_s, base_s * math.pow(factor, retries))
    except OverflowError:
        return max_s if base_s and factor > 1 else min(max_s, base_s)


def increase_backoff(previous_s: float, base_s: float, max_s: float = math.inf) -> float:
    """Return twice `previous_s`, clamped to the range from `base_s` to `max_s`. Pass 0 to get the first delay.

    Use this where the caller stores the last delay instead of a retry count.
    """
    return min(max_s, max(base_s, 2 * previous_s))
