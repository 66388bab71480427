"""Unwraps exception groups, and separates user errors from bugs."""

from collections.abc import Iterator
from typing import cast

from coterie.system.disk import refusal_of
from coterie_protocols.errors import UserError


def user_error_in(error: BaseException) -> UserError | None:
    """Return the first exception in `error` if all are UserErrors, such as a full disk or a port in use, or else
    None.
    """
    errors = list(errors_in(error))
    first = errors[0]
    return first if isinstance(first, UserError) and all(isinstance(inner, UserError) for inner in errors) else None


def told_to_user(error: BaseException) -> UserError | None:
    """Return the error to display for an unhandled exception, or None for a bug.

    OS errors about paths are treated as user errors too.
    """
    user_errors = [
        refusal_of(inner) if isinstance(inner, OSError) else user_error_in(inner) for inner in errors_in(error)
    ]
    return user_errors[0] if all(user_errors) else None


def errors_in(error: BaseException) -> Iterator[BaseException]:
    """Yield the leaf exceptions of possibly nested exception groups."""
    if isinstance(error, BaseExceptionGroup):
        for inner in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            yield from errors_in(inner)
    else:
        yield error


def alone(error: BaseException) -> BaseException:
    """Return the only exception in a group, or `error` itself if there are several."""
    errors = list(errors_in(error))
    return errors[0] if len(errors) == 1 else error
