"""`RetryManager` and `RetryConfig`: the engine's retry policy, applied to a step executor."""

import random
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any

import anyio

from coterie.engine import retry
from coterie.engine.failures import Classifier, Failure
from coterie.p2p.step_errors import ErrorClassifier
from coterie.p2p.step_model import ExecutionContext, ExecutionError, StepExecutionResult
from coterie.p2p.steps import BaseStepExecutor, get_exception, run_attempt
from coterie.system.wall_clock import unix_ms


@dataclass(frozen=True)
class RetryConfig(retry.RetryConfig):
    """A retry policy with exponential backoff, like `coterie.RetryConfig`. Delays are in seconds.

    `retryable_errors` is a set of exception classes, category names or exception names. With None, every error is
    retried except validation, authentication, permission and configuration errors.
    """

    retryable_errors: Collection[type[BaseException] | str] | None = None  # type: ignore[assignment]

    def __post_init__(self) -> None:
        if isinstance(self.retryable_errors, str | type):
            raise retry.BadRetryConfig("retryable_errors must be a set, not a single error", "wrap it in {...}")
        if self.retryable_errors is not None:
            object.__setattr__(self, "retryable_errors", frozenset(self.retryable_errors))
        self.normalize()  # validates the fields

    def normalize(self) -> retry.RetryConfig:
        """Return the equivalent `coterie.RetryConfig`, in which names replace the exception classes."""
        errors = retry.RETRYABLE if self.retryable_errors is None else self.retryable_errors
        names = frozenset(name for error in errors for name in _list_names(error))
        return retry.RetryConfig(
            self.max_attempts, self.base_delay, self.max_delay, self.exponential_base, self.jitter, names
        )

    def _find_no_retry_reason(self, failure: Failure, failures_so_far: int) -> str:
        return self.normalize()._find_no_retry_reason(failure, failures_so_far)


def _list_names(error: Any) -> Iterator[str]:
    """Yield the names of an exception class and its subclasses, or `error` itself if it is not such a class."""
    if not (isinstance(error, type) and issubclass(error, BaseException)):
        yield error
        return
    if error.__name__.isidentifier() and not error.__name__.islower():  # the engine reserves lowercase names
        yield error.__name__
    for subclass in error.__subclasses__():
        yield from _list_names(subclass)


class RetryManager:
    """Step runner that retries according to a `RetryConfig`."""

    async def execute_with_retry(
        self,
        step_executor: BaseStepExecutor | None = None,
        context: Any = None,
        retry_config: retry.RetryConfig | None = None,
        *,
        executor: BaseStepExecutor | None = None,
        config: retry.RetryConfig | None = None,
    ) -> Any:
        """Execute a step until it succeeds, and return its result.

        An attempt fails if it raises an exception or returns an unsuccessful `StepExecutionResult`. When no retry is
        allowed, that exception is raised or that result is returned. Failed attempts are recorded in the context's
        `retry_count` and `error_history`. `executor` and `config` are aliases of `step_executor` and `retry_config`.
        """
        step = executor if step_executor is None else step_executor
        if step is None:
            raise TypeError("execute_with_retry() requires the argument 'step_executor'")
        policy = retry_config or config or RetryConfig()
        start_time, failures = monotonic(), 0

        def record_failure(error: Exception) -> float | None:
            if isinstance(context, ExecutionContext):
                context.error_history.append(
                    ExecutionError(context.step_id, type(error).__name__, str(error), failures + 1)
                )
            return _decide(error, policy, failures + 1, monotonic() - start_time, random.random)

        while True:
            if isinstance(context, ExecutionContext):
                context.retry_count = failures
            try:
                result = await run_attempt(step, context)
            except Exception as error:
                if (delay_s := record_failure(error)) is None:
                    raise
            else:
                has_failed = isinstance(result, StepExecutionResult) and not result.success
                if not has_failed or (delay_s := record_failure(get_exception(result))) is None:
                    return result
            failures += 1
            await anyio.sleep(delay_s)

    def calculate_delay(self, attempt: int, config: retry.RetryConfig) -> float:
        """Return the delay in seconds after the given failed attempt, counting from 1."""
        return config.delay_s(max(int(attempt), 1), random.random)

    def is_retryable_error(self, error: BaseException, config: retry.RetryConfig) -> bool:
        """Return whether `config` allows a retry after this error."""
        return _decide(error, config, 0, 0.0, random.random) is not None


def _decide(
    error: BaseException, config: retry.RetryConfig, failures: int, elapsed_s: float, rng: Callable[[], float]
) -> float | None:
    """Return the seconds until the next attempt, or None if there is none."""
    failure, listed = Classifier().classify(error, unix_ms() / 1000), config.retryable_errors
    errors: Collection[object] | None = listed
    if errors is None:
        if isinstance(error, tuple(ErrorClassifier.NON_RETRYABLE_ERRORS)):
            return None
        errors = ErrorClassifier.RETRYABLE_ERRORS
    if isinstance(error, tuple(kind for kind in errors if isinstance(kind, type))):
        config = replace(config, retryable_errors=frozenset({"temporary"}))
        failure = replace(failure, error_class="temporary")
    return config.decide(failure, failures, elapsed_s, None, rng)
