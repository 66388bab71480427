"""Unwraps exception groups, and separates user errors from bugs."""

from collections.abc import Iterator
from typing import cast

from coterie.system.disk import explain_os_error
from coterie_protocols.errors import UserError


def find_user_error(error: BaseException) -> UserError | None:
    """Return the first exception in `error` if all of them are UserErrors. Otherwise, return None.

    Examples of user errors are a full disk and a port in use.
    """
    errors = list(flatten_exceptions(error))
    first = errors[0]
    return first if isinstance(first, UserError) and all(isinstance(inner, UserError) for inner in errors) else None


def find_reportable_error(error: BaseException) -> UserError | None:
    """Return the error to display for an unhandled exception, or None for a bug.

    OS errors about paths are treated as user errors too.
    """
    user_errors = [
        explain_os_error(inner) if isinstance(inner, OSError) else find_user_error(inner)
        for inner in flatten_exceptions(error)
    ]
    return user_errors[0] if all(user_errors) else None


def flatten_exceptions(error: BaseException) -> Iterator[BaseException]:
    """Yield the leaf exceptions of possibly nested exception groups."""
    if isinstance(error, BaseExceptionGroup):
        for inner in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            yield from flatten_exceptions(inner)
    else:
        yield error


def unwrap_single(error: BaseException) -> BaseException:
    """Return the only exception in a group, or `error` itself if there are several."""
    errors = list(flatten_exceptions(error))
    return errors[0] if len(errors) == 1 else error
