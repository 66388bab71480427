"""The reasons why the files of another repository are unavailable."""

from coterie_protocols.errors import UserError


class ActionNotFound(Exception):
    """An action that a job needs is unavailable. The message includes a hint."""


class TemporaryFetchError(ActionNotFound):
    """The action's server or the network has failed, so a later attempt may succeed."""


class ActionUnreachable(TemporaryFetchError):
    """The action may exist, but its server is unreachable."""


class CalledWorkflowUnavailable(UserError):
    """A called workflow cannot be fetched at the moment. `host` is empty unless `uses` names one.

    This is not a TryLater, which has another exit code and which pollers retry without a limit.
    """

    def __init__(self, message: str, host: str) -> None:
        super().__init__(message)
        self.host = host
