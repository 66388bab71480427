"""The reasons why the files of another repository are unavailable."""


class ActionNotFound(Exception):
    """An action that a job needs is unavailable. The message includes a hint."""


class ActionUnreachable(ActionNotFound):
    """The action may exist, but its server is unreachable."""
