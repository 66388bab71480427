"""Exceptions by cause: `BadMessage` is a peer's fault and `UserError` is the user's. Any other exception is a bug."""

from collections.abc import Collection, Iterable

_VALUE_CHARS_MAX = 120
LOST_ADMIN_HINT = "if an admin's machine is lost, use the recovery key; for the steps, run: coterie recovery status"
"""Follows every hint that sends the user to an admin's machine."""
MISSING_ROLE_HINT = "ask an admin to add that role with `coterie peer role NAME --add ROLE`"


class BadMessage(Exception):
    """A peer sent data that violates the protocol. The receiver drops the data, counts the error and continues."""


class UnknownKind(BadMessage):
    """A message of a kind that only newer releases support.

    The message is ignored and does not count as a protocol violation.
    """


class UserError(Exception):
    """A user's request cannot be fulfilled.

    `code` is a stable, machine-readable identifier. `message` explains the problem, and `hint` gives the next step.
    """

    code = "usage"
    exit_code = 2

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        if hint:
            self.add_note(hint)  # shown below the message in tracebacks

    def describe(self) -> str:
        """Return the message and the hint as one line."""
        return "; ".join(filter(None, (self.message, self.hint)))


class NotAllowed(UserError):
    """This peer's roles do not permit the request."""

    code = "not-allowed"
    exit_code = 4


class NotFound(UserError):
    """No object has the given id, or the given prefix is ambiguous."""

    code = "not-found"
    exit_code = 5


class InvalidWorkflow(UserError):
    """The workflow file is invalid. The message lists every problem with its file, line and column."""

    code = "invalid-workflow"
    exit_code = 65


class UnwritableEvent(UserError, ValueError):
    """An event was not written, because members could not decode it."""


class TryLater(UserError):
    """The request is valid, but cannot be served now because of a lack of capacity or connectivity."""

    code = "try-later"
    exit_code = 75


LISTED_NAMES_MAX = 10
"""The maximum number of names to list in a message."""


class NotARecipient(UserError):
    """The run's secrets are not sealed for this peer, because it joined later or is not allowed to run jobs."""

    code = "not-a-recipient"


def format_truncated_list(names: Iterable[str]) -> str:
    """Join the first LISTED_NAMES_MAX names with commas, and append the number of omitted names."""
    all_names = list(names)
    omitted_count = len(all_names) - LISTED_NAMES_MAX
    return ", ".join(all_names[:LISTED_NAMES_MAX]) + (f", and {omitted_count} more" if omitted_count > 0 else "")


def suggest_names(requested: str, available: Collection[str]) -> str:
    """Return a hint for an unknown name: the names that contain or resemble it, or else the available names."""
    from difflib import get_close_matches  # imported lazily: only needed for errors

    similar = [name for name in available if requested.lower() in name.lower()] or get_close_matches(
        requested, available, LISTED_NAMES_MAX
    )
    return (
        f"did you mean: {format_truncated_list(similar)}"
        if similar
        else f"available: {format_truncated_list(available) or 'none'}"
    )


def show_or_measure(text: str) -> str:
    """Return a job's value for a message, or only its length if it is long. A shortened secret would not be masked."""
    return text if len(text) <= _VALUE_CHARS_MAX else f"a value of about {len(text)} characters"
