"""Problem documents (RFC 9457), the error responses of the API."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from http import HTTPStatus
from typing import Any, cast

from pydantic_core import to_json

from coterie.api.responses import Problem
from coterie_protocols.errors import UserError

MEDIA_TYPE = "application/problem+json"
EXIT_INTERNAL = 70
EXIT_USAGE = 2
VALIDATION_PROBLEMS_MAX = 10
HTTP_STATUS_BY_EXIT_CODE = {
    2: HTTPStatus.BAD_REQUEST,
    4: HTTPStatus.FORBIDDEN,
    5: HTTPStatus.NOT_FOUND,
    65: HTTPStatus.UNPROCESSABLE_ENTITY,
    75: HTTPStatus.SERVICE_UNAVAILABLE,
}


class RequestRejected(UserError):
    """The request is too large, too slow or malformed. `status` is the HTTP status of the response."""

    code = "bad-request"

    def __init__(self, status: HTTPStatus, message: str, hint: str = "") -> None:
        super().__init__(message, hint)
        self.status = status


def build_problem(error: UserError) -> Problem:
    """Return the problem document for a user error."""
    explicit_status = error.status if isinstance(error, RequestRejected) else None
    status = explicit_status or HTTP_STATUS_BY_EXIT_CODE.get(error.exit_code, HTTPStatus.INTERNAL_SERVER_ERROR)
    return _make_problem(status, error.code, error.message, error.hint, error.exit_code)


def build_internal_problem() -> Problem:
    """Return the problem document for a bug. The details are written only to the daemon's log."""
    return _make_problem(
        HTTPStatus.INTERNAL_SERVER_ERROR,
        "internal",
        "internal error in the daemon",
        "please report this bug, with the traceback from the daemon's log",
        EXIT_INTERNAL,
    )


def build_http_problem(status: int, detail: str) -> Problem:
    """Return the problem document for a plain HTTP error, such as an unknown path."""
    return _make_problem(HTTPStatus(status), "bad-request", detail, "see /v1/openapi.json", EXIT_USAGE)


def format_validation_errors(problems: Sequence[Mapping[str, Any]]) -> str:
    """Format pydantic's validation errors as one line, each with its location in the request."""
    messages: list[str] = []
    for problem in problems[:VALIDATION_PROBLEMS_MAX]:
        location = cast("tuple[str | int, ...]", problem["loc"])
        messages.append(f"{'.'.join(str(part) for part in location)}: {problem['msg']}")
    return "; ".join(messages)


def encode_problem(problem: Problem, **extensions: str | float) -> bytes:
    """Serialize a problem document, adding the given extension members."""
    return to_json({**asdict(problem), **extensions})


def _make_problem(status: HTTPStatus, code: str, detail: str, hint: str, exit_code: int) -> Problem:
    return Problem(
        type=f"urn:coterie:problem:{code}",
        title=status.phrase,
        status=status.value,
        code=code,
        detail=detail,
        hint=hint,
        exit_code=exit_code,
    )
