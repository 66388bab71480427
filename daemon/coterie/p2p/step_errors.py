"""The errors that step executors raise, and their classification."""

from typing import ClassVar

from coterie.engine.error_classes import ConfigurationFailure, StepFailed, ValidationFailure
from coterie.engine.error_classes import TemporaryFailure as TemporaryFailure
from coterie.engine.failures import Classifier


class ValidationError(ValidationFailure):
    """The step's data is invalid. Not retried."""


class ConfigurationError(ConfigurationFailure):
    """The step is set up incorrectly. Not retried."""


class AuthenticationError(StepFailed):
    """A service rejected the step's credentials. Not retried."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "authentication")


class HTTPServerError(StepFailed):
    """A server responded with a 5xx status. Retried, like the 5xx errors of httpx, requests, aiohttp and urllib."""

    def __init__(self, message: str) -> None:
        super().__init__(message, "server")


class ErrorClassifier:
    """Classifier that maps errors to categories such as connection, timeout or validation.

    Add exception classes to `RETRYABLE_ERRORS` or `NON_RETRYABLE_ERRORS` to change what `RetryManager` retries by
    default.
    """

    RETRYABLE_ERRORS: ClassVar[set[type[BaseException]]] = {
        ConnectionError,
        TimeoutError,
        HTTPServerError,
        TemporaryFailure,
    }
    NON_RETRYABLE_ERRORS: ClassVar[set[type[BaseException]]] = {
        ValidationError,
        AuthenticationError,
        PermissionError,
        ConfigurationError,
    }

    def classify(self, error: BaseException) -> str:
        """Return the error's category, which determines whether it is retried."""
        return Classifier().classify(error).error_class
