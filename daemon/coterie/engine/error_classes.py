"""Error classes, the exceptions that let steps declare one, and error formatting."""

import re
import traceback
from collections.abc import Mapping
from datetime import UTC
from types import TracebackType
from typing import Any, Final, Literal, get_args

from coterie.engine.text_cuts import CUTS
from coterie_protocols.errors import UserError

ErrorClass = Literal[
    "connection",
    "timeout",
    "server",  # the remote server reported an error (HTTP 5xx)
    "temporary",
    "lost",  # the engine crashed during the attempt; always retried and not counted
    "validation",
    "authentication",
    "permission",
    "configuration",
    "cancelled",
    "failure",  # anything else
]
ERROR_CLASSES: Final[tuple[ErrorClass, ...]] = get_args(ErrorClass)

_CANCELLATIONS: Final = frozenset({"CancelledError", "Cancelled"})  # asyncio and trio
_FRAMEWORK_PACKAGES: Final = ("coterie.engine", "anyio.", "trio.", "outcome.")
"""The packages whose frames appear between the engine and user functions in a traceback."""

MESSAGE_CHARACTERS_MAX: Final = 2_000
DETAIL_CHARACTERS_MAX: Final = 16_000
_DECIMAL: Final = re.compile(r"[0-9]+(\.[0-9]*)?|\.[0-9]+")
RETRY_AFTER_S_MAX: Final = 6 * 3600.0
"""The upper limit for Retry-After delays, the same as in urllib3."""

# From sysexits.h, plus 124 from timeout(1) and 126 and 127 from the shell. Death by signal is a plain failure.
_EXIT_CODES: Final[Mapping[int, ErrorClass]] = {
    64: "configuration",
    65: "validation",
    69: "temporary",
    75: "temporary",
    77: "permission",
    78: "configuration",
    124: "timeout",
    126: "configuration",
    127: "configuration",
}


class StepFailed(Exception):
    """An exception that fails the current attempt with an explicit error class.

    `error_class` determines whether the step is retried. `retry_after_s` is the minimum delay before the next attempt.
    `detail` is shown below the message, for example the tail of stderr or a response body; None shows the traceback and
    "" shows nothing.
    """

    def __init__(
        self,
        message: str,
        error_class: ErrorClass = "failure",
        retry_after_s: float | None = None,
        detail: str | None = None,
    ) -> None:
        super().__init__(message)
        self.error_class: ErrorClass = error_class
        self.retry_after_s = retry_after_s
        self.detail = detail


class TemporaryFailure(StepFailed):
    """A transient failure that is likely to succeed on retry. Its error class is "temporary"."""

    def __init__(self, message: str, retry_after_s: float | None = None, detail: str | None = None) -> None:
        super().__init__(message, "temporary", retry_after_s, detail)


class ValidationFailure(StepFailed):
    """A failure caused by invalid data, which a retry would not fix. Its error class is "validation"."""

    def __init__(self, message: str, detail: str | None = None) -> None:
        super().__init__(message, "validation", None, detail)


class ConfigurationFailure(StepFailed):
    """A failure caused by the step's setup, which a retry would not fix. Its error class is "configuration"."""

    def __init__(self, message: str, detail: str | None = None) -> None:
        super().__init__(message, "configuration", None, detail)


class ExitFailed(StepFailed):
    """A program exited unsuccessfully.

    `exit_code` determines the error class. It is the status that a shell would report, or the negated signal number.
    """

    def __init__(self, message: str, exit_code: int, detail: str | None = None) -> None:
        super().__init__(message, classify_exit_code(exit_code), None, detail)
        self.exit_code = exit_code


def convert_to_exception(error: BaseException) -> Exception:
    """Convert any BaseException raised by a step to an ordinary Exception.

    SystemExit and CancelledError normally stop a program or task, but a step that raises them itself has simply failed.
    """
    converted: Exception
    match error:
        case Exception():
            return error
        case BaseExceptionGroup():
            members = [convert_to_exception(member) for member in error.exceptions]
            return ExceptionGroup(error.message, members).with_traceback(error.__traceback__)
        case SystemExit():
            code = error.code if isinstance(error.code, int) else 0 if error.code is None else 1
            hint = ": return from it instead (click: standalone_mode=False)" if code == 0 else ""
            converted = ExitFailed(f"the function called sys.exit({error.code!r}){hint}", code)
        case _ if type(error).__name__ in _CANCELLATIONS:
            converted = StepFailed("an operation awaited by the step was cancelled, but the step itself was not")
        case _:
            converted = StepFailed(f"{type(error).__qualname__}: {get_error_message(error)}")
    converted.__cause__ = error
    return converted


def classify_exit_code(exit_code: int) -> ErrorClass:
    """Return the error class of a nonzero exit code, following sysexits.h, timeout(1) and the shell."""
    return _EXIT_CODES.get(exit_code, "failure")


def classify_http_status(status: int) -> ErrorClass:
    """Return the error class of an HTTP status of 300 or above. Of the 4xx codes, 408, 425 and 429 are temporary."""
    if status >= 500:
        return "server" if status != 501 else "configuration"
    by_number: Mapping[int, ErrorClass] = {
        401: "authentication",
        403: "permission",
        407: "authentication",
        408: "temporary",
        425: "temporary",
        429: "temporary",
    }
    return by_number.get(status, "validation" if status >= 400 else "configuration")


def read_retry_after(headers: Any, now_s: float | None) -> float | None:
    """Return the seconds for which the headers of a response ask a client to wait, or None.

    A date is compared with the `Date` header if there is one, since both come from the server's clock.
    """

    def get_text(name: str) -> str:
        value = headers.get(name) or headers.get(name.lower())
        return value.strip() if isinstance(value, str) else ""

    if _DECIMAL.fullmatch(milliseconds := get_text("Retry-After-Ms")):
        return min(float(milliseconds) / 1000, RETRY_AFTER_S_MAX)
    text = get_text("Retry-After")
    return parse_retry_after(text, _parse_date(get_text("Date")) or now_s) if text else None


def parse_retry_after(text: str, now_s: float | None) -> float | None:
    """Parse a Retry-After header (RFC 9110, 10.2.3) into seconds, capped at RETRY_AFTER_S_MAX, or None if invalid.

    `now_s` is the Unix time used for HTTP dates, which are ignored if it is None. A date in the past yields 0.
    """
    text = text.strip()
    if _DECIMAL.fullmatch(text):
        return min(float(text), RETRY_AFTER_S_MAX)
    at_s = _parse_date(text)
    if at_s is None or now_s is None:
        return None
    return min(max(at_s - now_s, 0.0), RETRY_AFTER_S_MAX)


def _parse_date(text: str) -> float | None:
    from email.utils import parsedate_to_datetime  # deferred: the import takes 9 ms

    try:
        date = parsedate_to_datetime(text)
        return date.replace(tzinfo=date.tzinfo or UTC).timestamp()
    except (ValueError, TypeError, OverflowError, IndexError):
        return None


def truncate_middle(text: str, characters_max: int) -> str:
    """Shorten `text` by cutting out its middle, and escape anything that is not valid UTF-8.

    The tail that is kept is about three times as long as the head.
    """
    if len(text) > characters_max:
        mark = f"\n... {len(text) - characters_max} characters omitted ...\n"
        head = characters_max // 4
        tail = characters_max - head - len(mark)
        text = CUTS.truncate(text, head) + mark + text[CUTS.find_split(text, len(text) - tail) :]
    return text.encode("utf-8", "backslashreplace").decode()


def get_error_message(error: BaseException) -> str:
    """Return `str(error)`, or a fallback if its `__str__` raises."""
    try:
        return str(error)
    except Exception as str_error:  # noqa: BLE001 - a user's __str__
        return f"{type(error).__qualname__} (__str__ raised {type(str_error).__qualname__})"


def format_traceback(error: BaseException) -> str:
    """Format the traceback. For errors raised by the engine itself, format that of the cause, if any."""
    frames = _skip_framework_frames(error.__traceback__)
    if frames is None and isinstance(error, StepFailed | UserError):
        return "" if error.__cause__ is None else format_traceback(error.__cause__)
    return "".join(traceback.format_exception(type(error), error, frames or error.__traceback__)).rstrip()


def _skip_framework_frames(frames: TracebackType | None) -> TracebackType | None:
    """Return the traceback without its leading engine and event loop frames."""
    while frames is not None and frames.tb_frame.f_globals.get("__name__", "").startswith(_FRAMEWORK_PACKAGES):
        frames = frames.tb_next
    return frames
