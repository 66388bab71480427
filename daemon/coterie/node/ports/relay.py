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
REDIRECT_HEADER: Final = "coterie-redirected"
"""Sent by a client whose connections to the forge's own address also lead to the gateway."""
REPOSITORY_PATH: Final = "/origin"
"""The path at which a relay serves a repository that has no HTTP URL."""
SHARED_PATH: Final = "/-/shared"
"""The path under which a relay serves the private actions that are shared with a job's repository."""
AUDIENCE_CHARS_MAX: Final = 512
NO_IDENTITY: Final = "The job gets no OpenID Connect token"

PermissionResolver = Callable[[Mapping[str, str]], Mapping[str, str]]
"""Returns the permissions of a job, given the default permissions of its repository."""


@dataclass(frozen=True, slots=True)
class IdentityToken:
    """An OpenID Connect token, and its `sub` claim."""

    value: str = field(repr=False)
    subject: str


IdentitySource = Callable[[str], Awaitable[IdentityToken]]
"""Returns a token for an audience, or for the default one if that is empty. Raises UserError on failure."""


def find_audience_problem(audience: str) -> str:
    is_valid = len(audience) <= AUDIENCE_CHARS_MAX and audience.isprintable()
    return "" if is_valid else f"the audience must have at most {AUDIENCE_CHARS_MAX} characters, all printable"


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
    identity: IdentitySource | str = ""
    """The source of the job's OpenID Connect tokens, or the reason why its run gets none."""
    serves_records: bool = False
    """Whether the relay shows this job the coterie's runs, which the forge does not know."""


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
