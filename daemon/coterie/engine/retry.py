"""Retry policy: whether a failed attempt is retried, and after what delay."""

import difflib
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from coterie.engine.failures import ERROR_CLASSES, RETRY_AFTER_S_MAX, ErrorClass, Failure
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.errors import UserError

RETRYABLE: Final[frozenset[ErrorClass]] = frozenset({"connection", "timeout", "server", "temporary", "failure"})
"""The error classes that are retried by default.

This includes "failure" (unclassified errors), because users who request retries expect them to cover a flaky function's
RuntimeError. Celery, Prefect and Temporal do the same.
"""

ATTEMPTS_MAX: Final = 10_000
DELAY_S_MAX: Final = 7 * 24 * 3600.0


class BadRetryConfig(UserError, ValueError):
    """A RetryConfig is invalid. The message names the field."""

    code = "bad-retry"


@dataclass(frozen=True, slots=True)
class RetryConfig:
    """A retry policy with exponential backoff. Raises BadRetryConfig for invalid values.

    `max_attempts` includes the first attempt. Delays are in seconds. The n-th delay is bounded by min(max_delay,
    base_delay * exponential_base ** (n - 1)). With `jitter` it is drawn at random between 0 and that bound (full
    jitter: Brooker, "Exponential Backoff And Jitter", AWS 2015); otherwise it equals the bound.

    `retryable_errors` lists the error classes to retry. It may also contain exception names such as "KeyError", which
    do not match subclasses.
    """

    max_attempts: int = 3
    base_delay: float = 1.0
    max_delay: float = 60.0
    exponential_base: float = 2.0
    jitter: bool = True
    retryable_errors: frozenset[str] = RETRYABLE

    def __post_init__(self) -> None:
        _check_integer("max_attempts", self.max_attempts, 1, ATTEMPTS_MAX)
        _check_number("base_delay", self.base_delay, 0.0, DELAY_S_MAX)
        _check_number("max_delay", self.max_delay, 0.0, DELAY_S_MAX)
        _check_number("exponential_base", self.exponential_base, 1.0, 1000.0)
        if isinstance(self.retryable_errors, str | type):
            raise BadRetryConfig("retryable_errors must be a set of names, not a single name", "wrap it in {...}")
        # Accept any iterable, but store an immutable, hashable set.
        object.__setattr__(self, "retryable_errors", frozenset(self.retryable_errors))
        for name in sorted(self.retryable_errors, key=repr):
            _check_name(name)

    def normalize(self) -> "RetryConfig":
        """Return the policy in the form that is stored in plans. Subclasses that accept other values convert them."""
        return self

    def delay_s(self, failures: int, random: Callable[[], float], retry_after_s: float | None = None) -> float:
        """Return the delay in seconds after failure number `failures`, counted from 1.

        `random` returns a value in [0, 1). The delay is at least `retry_after_s` (capped at RETRY_AFTER_S_MAX), even if
        that exceeds `max_delay`.
        """
        bound_s = compute_backoff(failures - 1, self.base_delay, self.max_delay, factor=self.exponential_base)
        delay_s = random() * bound_s if self.jitter else bound_s
        return delay_s if retry_after_s is None else max(delay_s, min(retry_after_s, RETRY_AFTER_S_MAX))

    def decide(
        self,
        failure: Failure,
        failures_so_far: int,
        elapsed_s: float,
        total_timeout_s: float | None,
        random: Callable[[], float],
    ) -> float | None:
        """Return the seconds until the next attempt, or None if there is none (see `why_no_retry`).

        `failures_so_far` includes this failure but not lost attempts, which are always retried immediately. `elapsed_s`
        is the time since the first attempt started. No attempt is scheduled to start after the total timeout.
        """
        if failure.error_class == "lost":
            delay_s = 0.0
        elif self._find_no_retry_reason(failure, failures_so_far):
            return None
        else:
            delay_s = self.delay_s(failures_so_far, random, failure.retry_after_s)
        return None if total_timeout_s is not None and elapsed_s + delay_s >= total_timeout_s else delay_s

    def why_no_retry(self, failure: Failure, failures_so_far: int) -> str:
        """Explain why `decide` returned None for this failure."""
        return (
            self._find_no_retry_reason(failure, failures_so_far)
            or "the next attempt would start after the total timeout"
        )

    def _find_no_retry_reason(self, failure: Failure, failures_so_far: int) -> str:
        if failure.error_class == "cancelled":
            return "it was cancelled"
        if failures_so_far >= self.max_attempts:
            return f"{failures_so_far} of {self.max_attempts} attempts have failed"
        if failure.error_class in self.retryable_errors or failure.type_name in self.retryable_errors:
            return ""
        return f"errors of class {failure.error_class!r} are not retried"


def _check_number(name: str, value: object, minimum: float, maximum: float) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise BadRetryConfig(f"{name} must be a number, got {value!r}")
    if not minimum <= value <= maximum:
        raise BadRetryConfig(f"{name} must be between {minimum:g} and {maximum:g}, got {value!r}")


def _check_integer(name: str, value: object, minimum: int, maximum: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int):
        raise BadRetryConfig(f"{name} must be an integer, got {value!r}")
    _check_number(name, value, minimum, maximum)


def _check_name(name: object) -> None:
    """Raise BadRetryConfig unless `name` is a retryable error class or looks like an exception name."""
    if name in ERROR_CLASSES and name != "cancelled":
        return
    if name == "cancelled":
        raise BadRetryConfig("retryable_errors contains 'cancelled', but cancelled steps are never retried")
    if isinstance(name, type):
        raise BadRetryConfig(
            f"retryable_errors contains the type {name.__name__} instead of its name",
            f'write "{name.__name__}"; subclasses must be listed separately',
        )
    # Error classes are lowercase and exception names usually are not, so this check catches mistyped classes.
    if not isinstance(name, str) or not name.isidentifier() or name.islower():
        matches = difflib.get_close_matches(str(name), ERROR_CLASSES, 1)
        hint = f"did you mean {matches[0]!r}?" if matches else "valid classes: " + ", ".join(ERROR_CLASSES)
        raise BadRetryConfig(f"retryable_errors contains the unknown error class {name!r}", hint)


NO_RETRY: Final = RetryConfig(max_attempts=1)
