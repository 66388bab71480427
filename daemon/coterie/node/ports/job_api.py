"""The interface through which a job hands worker tasks to the coterie."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from coterie_protocols.names import PeerId, RunId


@dataclass(frozen=True, slots=True)
class JobIdentity:
    """The job that a credential belongs to. `owners` starts with the submitter of its run."""

    run: RunId
    owners: tuple[PeerId, ...]
    contains_secret: Callable[[str], bool]
    on_request: Callable[[], None] = lambda: None


class JobApi(Protocol):
    """The part of the daemon's API that jobs may use."""

    def open(self, socket_path: Path, job: JobIdentity) -> AbstractAsyncContextManager[str]:
        """Listen on a Unix socket and yield its bearer token. Both stop working when the context exits."""
        ...
