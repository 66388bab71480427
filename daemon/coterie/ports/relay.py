"""The interface through which a job reaches its repository without holding the repository's credential."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from trio.abc import Stream

    from coterie_protocols.names import Cid, RunId

TOKEN_PREFIX: Final = "cjt_"
"""The prefix of a token that only relays accept."""
GRAPHQL_PATH: Final = "/api/graphql"
API_PATH: Final = "/api/v3"
"""The path at which a relay serves the forge's API."""
REPOSITORY_PATH: Final = "/origin"
"""The path at which a relay serves a repository that has no HTTP URL."""
SHARED_PATH: Final = "/-/shared"
"""The path under which a relay serves the private actions that are shared with a job's repository."""

PermissionResolver = Callable[[Mapping[str, str]], Mapping[str, str]]
"""Returns the permissions of a job, given the default permissions of its repository."""


@dataclass(frozen=True, slots=True)
class JobToken:
    """The `github.token` of one job.

    `remote` is the repository's URL or path. `forward` serves one HTTP connection of the job through a relay.
    `problem` is set if no relay was available when the job started.
    """

    value: str = field(repr=False)
    permissions: Mapping[str, str]
    remote: str
    forward: Callable[[Stream], Awaitable[None]]
    has_forge: bool
    problem: str = ""
    is_supplied: bool = False


class TokenIssuer(Protocol):
    """The source of job tokens."""

    def issue(
        self, run: RunId, claim: Cid, permissions: PermissionResolver, supplied: str = ""
    ) -> AbstractAsyncContextManager[JobToken | None]:
        """Yield a token that expires when the context exits, or None if the run's jobs get no token.

        `supplied` is the job's GITHUB_TOKEN secret, if it has one. The relay then adds no credential and imposes no
        limits. It only records the job's pushes.
        """
        ...
