"""Classification of step failures, which determines whether they are retried."""

import errno
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from coterie.engine.error_classes import (
    DETAIL_CHARACTERS_MAX,
    ERROR_CLASSES,
    MESSAGE_CHARACTERS_MAX,
    RETRY_AFTER_S_MAX,
    ConfigurationFailure,
    ErrorClass,
    ExitFailed,
    StepFailed,
    TemporaryFailure,
    ValidationFailure,
    classify_exit_code,
    classify_http_status,
    convert_to_exception,
    format_traceback,
    get_error_message,
    parse_retry_after,
    read_retry_after,
    truncate_middle,
)
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError

__all__ = [
    "CAUSES_MAX",
    "DETAIL_CHARACTERS_MAX",
    "ERROR_CLASSES",
    "MESSAGE_CHARACTERS_MAX",
    "RETRY_AFTER_S_MAX",
    "Classifier",
    "ConfigurationFailure",
    "ErrorClass",
    "ErrorRule",
    "ExitFailed",
    "Failure",
    "StepFailed",
    "TemporaryFailure",
    "ValidationFailure",
    "classify_exit_code",
    "classify_http_status",
    "convert_to_exception",
    "parse_retry_after",
]

ENGINE_ERROR_TYPES: Final = frozenset(
    kind.__name__ for kind in (StepFailed, TemporaryFailure, ValidationFailure, ConfigurationFailure, ExitFailed)
)
CAUSES_MAX: Final = 8
"""The maximum depth to which `raise ... from` chains and exception groups are searched."""

# An exception group gets the first of these classes that it contains: a retry is useless if any error is permanent.
_WORST_FIRST: Final[tuple[ErrorClass, ...]] = (
    "configuration",
    "permission",
    "authentication",
    "validation",
    "failure",
    "server",
    "temporary",
    "connection",
    "timeout",
    "lost",
    "cancelled",
)

# Matched by qualified name against the exception's MRO, so that these libraries need not be imported.
# FileNotFoundError, ValueError and similar are omitted on purpose: if the user asks for retries, an error is retried
# unless a retry certainly cannot help.
_TYPES: Final[Mapping[str, ErrorClass]] = {
    "builtins.ConnectionError": "connection",
    "builtins.ImportError": "configuration",
    "builtins.NameError": "configuration",
    "builtins.PermissionError": "permission",
    "builtins.SyntaxError": "configuration",
    "builtins.TimeoutError": "timeout",
    "builtins.UnicodeError": "validation",
    "aiohttp.client_exceptions.ClientConnectionError": "connection",
    "anyio.BrokenResourceError": "connection",
    "anyio.EndOfStream": "connection",
    "asyncio.exceptions.CancelledError": "cancelled",
    "asyncio.exceptions.IncompleteReadError": "connection",
    "concurrent.futures._base.CancelledError": "cancelled",
    "http.client.HTTPException": "connection",
    "httpx.InvalidURL": "configuration",
    "httpx.TimeoutException": "timeout",
    "httpx.TransportError": "connection",
    "httpx.UnsupportedProtocol": "configuration",
    "json.decoder.JSONDecodeError": "validation",
    "jsonschema.exceptions.SchemaError": "configuration",
    "jsonschema.exceptions.ValidationError": "validation",
    "pydantic_core._pydantic_core.ValidationError": "validation",
    "requests.exceptions.ConnectionError": "connection",
    "requests.exceptions.Timeout": "timeout",
    "socket.gaierror": "connection",
    "ssl.SSLCertVerificationError": "configuration",
    "ssl.SSLError": "connection",
    "subprocess.TimeoutExpired": "timeout",
    "trio.BrokenResourceError": "connection",
    "trio.Cancelled": "cancelled",
    "trio.TooSlowError": "timeout",
    "urllib.error.URLError": "connection",
}

_ERRNOS: Final[Mapping[int, ErrorClass]] = {
    **dict.fromkeys(
        (errno.EHOSTUNREACH, errno.EHOSTDOWN, errno.ENETUNREACH, errno.ENETDOWN, errno.ENETRESET), "connection"
    ),
    **dict.fromkeys(
        (errno.EAGAIN, errno.EBUSY, errno.EINTR, errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.ENOBUFS), "temporary"
    ),
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.ESTALE, errno.ETXTBSY), "temporary"),
}


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed attempt. `type_name` is the exception's class name. `message` and `detail` are limited in length."""

    error_class: ErrorClass
    message: str
    type_name: str = ""
    detail: str = ""
    retry_after_s: float | None = None

    @property
    def summary(self) -> str:
        """The message, prefixed with the exception type unless that is one of the engine's own types.

        The message of a KeyError, for example, is unclear without the type.
        """
        plain = self.type_name in ENGINE_ERROR_TYPES or not self.type_name
        return self.message if plain else f"{self.type_name}: {self.message}".removesuffix(": ")

    def to_json(self) -> dict[str, Any]:
        """Return the failure in the format used by journal notes and the API."""
        wait = {} if self.retry_after_s is None else {"retry_after_s": self.retry_after_s}
        return {
            "class": self.error_class,
            "message": self.message,
            "type": self.type_name,
            "detail": self.detail,
            **wait,
        }


ErrorTest = type[BaseException] | tuple[type[BaseException], ...] | int | str | re.Pattern[str]
ErrorRule = ErrorTest | Callable[[BaseException], bool]


class Classifier:
    """Maps exceptions to error classes, which determine whether a step is retried.

    Rules from `add` are checked first, in order. The built-in checks follow: the class declared by a StepFailed, the
    HTTP status, the exit code, the exception type, and the errno.

    An unmatched error gets the class of its explicit `__cause__` (`__context__` is ignored as incidental), or else
    "failure". An exception group gets the class of its most severe member: permanent errors rank highest and
    cancellation lowest.
    """

    def __init__(self) -> None:
        self._rules: list[tuple[Callable[[BaseException], bool], ErrorClass]] = []

    def add(self, rule: ErrorRule, error_class: ErrorClass) -> None:
        """Assign `error_class` to errors that match `rule`. Raise UserError for an unknown class.

        A rule is an exception type or tuple of types, an exit code, a regular expression to search for in the message
        and detail, or a predicate that takes the exception.
        """
        if error_class not in ERROR_CLASSES:
            raise UserError(f"unknown error class {error_class!r}", "valid classes: " + ", ".join(ERROR_CLASSES))
        self._rules.append((_build_predicate(rule), error_class))

    def classify(self, error: BaseException, now_s: float | None = None, *, chars_max: int = 0) -> Failure:
        """Return the Failure for an exception. `now_s` is the Unix time, needed to interpret Retry-After dates.

        `chars_max` replaces the usual limits of its message and its detail.
        """
        rule_errors: list[str] = []
        error_class, source = self._find_class(error, rule_errors, CAUSES_MAX)
        retry_after_s = _get_retry_after_s(source, now_s)
        detail = error.detail if isinstance(error, StepFailed) and error.detail is not None else format_traceback(error)
        return Failure(
            error_class=error_class,
            message=truncate_middle(
                get_error_message(error) or type(error).__name__, chars_max or MESSAGE_CHARACTERS_MAX
            ),
            type_name=type(error).__qualname__,
            detail=truncate_middle("\n".join([detail, *rule_errors]), chars_max or DETAIL_CHARACTERS_MAX),
            retry_after_s=retry_after_s,
        )

    def _find_class(self, error: BaseException, rule_errors: list[str], depth: int) -> tuple[ErrorClass, BaseException]:
        """Return the error class and the exception that determined it: `error`, its cause, or a group member."""
        if by_rule := self._match_rules(error, rule_errors):
            return by_rule, error
        if depth and (members := _get_group_members(error)):
            matches = [self._find_class(member, rule_errors, depth - 1) for member in members]
            return min(matches, key=lambda match: _WORST_FIRST.index(match[0]))
        if built_in := _classify_built_in(error):
            return built_in, error
        if error.__cause__ is not None and depth:
            return self._find_class(error.__cause__, rule_errors, depth - 1)
        return "failure", error

    def _match_rules(self, error: BaseException, rule_errors: list[str]) -> ErrorClass | None:
        for test, error_class in self._rules:
            try:
                if test(error):
                    return error_class
            except Exception as rule_error:  # noqa: BLE001 - a failing user rule must not hide the original error
                rule_errors.append(f"A classifier rule for {error_class!r} errors raised {rule_error!r}")
        return None


def _get_group_members(error: BaseException) -> tuple[BaseException, ...]:
    if not isinstance(error, BaseExceptionGroup):
        return ()
    return error.exceptions


def _build_predicate(rule: ErrorRule) -> Callable[[BaseException], bool]:
    match rule:
        case int():
            return lambda error: _get_exit_code(error) == rule
        case str() | re.Pattern():
            pattern = re.compile(rule)
            return lambda error: pattern.search(_get_searchable_text(error)) is not None
        case type() | tuple():
            return lambda error: isinstance(error, rule)
        case _:
            return rule


def _classify_built_in(error: BaseException) -> ErrorClass | None:
    if isinstance(error, StepFailed):
        return error.error_class
    if isinstance(error, UserError):
        return _classify_user_error(error)
    if (status := _get_http_status(error)) is not None:
        return classify_http_status(status)
    if (exit_code := _get_exit_code(error)) is not None:
        return classify_exit_code(exit_code)
    for base in type(error).__mro__:
        module = "httpx" if base.__module__ == "httpx2" else base.__module__
        if error_class := _TYPES.get(f"{module}.{base.__qualname__}"):
            return error_class
    return _ERRNOS.get(error.errno or 0) if isinstance(error, OSError) else None


def _classify_user_error(error: UserError) -> ErrorClass:
    match error:
        case TryLater():
            return "temporary"
        case NotAllowed():
            return "permission"
        case NotFound():
            return "validation"
        case _:
            return "configuration"


def _get_http_response(error: BaseException) -> tuple[int, Any] | None:
    """Return the status and headers of an HTTP error.

    Supports the errors of httpx and requests (`.response`), aiohttp (`.status`) and urllib (`.code`).
    """
    response = getattr(error, "response", None)
    if response is None:  # not `or`: requests makes error responses falsy
        response = error
    headers = getattr(response, "headers", None)
    if headers is None:
        return None
    for name in ("status_code", "status", "code"):
        status = getattr(response, name, None)
        if isinstance(status, int) and 300 <= status <= 599:
            return status, headers
    return None


def _get_http_status(error: BaseException) -> int | None:
    response = _get_http_response(error)
    return None if response is None else response[0]


def _get_exit_code(error: BaseException) -> int | None:
    """Return the exit code of an ExitFailed or subprocess.CalledProcessError."""
    if isinstance(error, UserError):  # its `exit_code` is meant for the CLI
        return None
    code = getattr(error, "exit_code", getattr(error, "returncode", None))
    return code if isinstance(code, int) else None


def _get_retry_after_s(error: BaseException, now_s: float | None) -> float | None:
    if isinstance(error, StepFailed):
        delay_s = error.retry_after_s
        return None if delay_s is None else min(max(delay_s, 0.0), RETRY_AFTER_S_MAX)
    response = _get_http_response(error)
    return None if response is None else read_retry_after(response[1], now_s)


def _get_searchable_text(error: BaseException) -> str:
    detail = error.detail if isinstance(error, StepFailed) else None
    return truncate_middle(f"{get_error_message(error)}\n{detail or ''}", DETAIL_CHARACTERS_MAX)
