"""Names the places where runners are registered, organisations or single repositories, and what is wanted for there."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from coterie.forge.hosts import Host, read_owner
from coterie_protocols.errors import NotAllowed, UserError

if TYPE_CHECKING:
    from coterie.forge.api import GitHubApi  # settings are read without it

_REPOSITORY: Final = re.compile(r"(?P<owner>(?:.*/)?[^/:]+)/(?P<name>[A-Za-z0-9._-]+)")
DEFAULT_GROUP: Final = 1
PREFIX: Final = "coterie"
MARK_CHARS: Final = 8
RUNNER_LABEL: Final = "coterie"
RUNNERS_MAX: Final = 10_000
"""The runners of one group at GitHub."""


@dataclass(frozen=True, slots=True)
class RunnerPlace:
    """An organisation or, with a `repository`, that one alone."""

    host: Host
    owner: str
    repository: str = ""

    def __str__(self) -> str:
        return f"{self.host.name}/{self.name}"

    @property
    def name(self) -> str:
        """`acme`, or `acme/app`."""
        return f"{self.owner}/{self.repository}" if self.repository else self.owner

    @property
    def path(self) -> str:
        """The beginning of its routes of the API."""
        return f"/repos/{self.name}" if self.repository else f"/orgs/{self.owner}"

    @property
    def web(self) -> str:
        """Its address in a browser, by which runners know it."""
        return f"{self.host.web}/{self.name}"


@dataclass(frozen=True, slots=True)
class LentRunners:
    """The jobs that get runners: those of `owner` that ask for `label`. `owner` is as users write it.

    With `shares` other jobs keep up to half of the slots. `allows_public`: the owner knows that anybody's pull request
    may then run here.
    """

    owner: str
    label: str
    runners_max: int
    shares: bool = True
    allows_public: bool = False

    def mark(self, of: str, environment: Mapping[str, str] = MappingProxyType({})) -> str:
        """The beginning of the names of all its runners; `of` tells a coterie from all others."""
        text = f"{of}\n{read_place(self.owner, environment)}\n{self.label}".lower()
        return f"{PREFIX}-{hashlib.sha256(text.encode()).hexdigest()[:MARK_CHARS]}-"


def read_place(text: str, environment: Mapping[str, str]) -> RunnerPlace:
    """Reads `acme`, `acme/app`, `github.com/acme` or `https://git.example.org/acme/app`. Raises UserError."""
    text = text.strip().rstrip("/")
    scheme, _, rest = text.rpartition("://")
    parts = rest.split("/")
    has_host = bool(scheme) or "." in parts[0] or ":" in parts[0] or parts[0] == "localhost"
    if len(parts) - has_host == 2 and (found := _REPOSITORY.fullmatch(text)):
        owner = read_owner(found["owner"], environment)
        return RunnerPlace(owner.host, owner.name, found["name"])
    owner = read_owner(text, environment)
    return RunnerPlace(owner.host, owner.name)


async def require_private(place: RunnerPlace, api: "GitHubApi", group: int = DEFAULT_GROUP) -> None:
    """Raises NotAllowed where anybody's pull request could run on our machines."""
    if place.repository:
        is_open = not (await api.get(place.path)).document().get("private", False)
    elif place.host.kind == "github":
        is_open = await _lets_public_in(place, api, group)
    else:
        is_open = await _has_public(place, api)
    if is_open:
        raise NotAllowed(
            f"{place} lets public repositories use its runners: anybody's pull request could run on your machines",
            "close the runner group to public repositories, name a private repository, or say `--allow-public`",
        )


async def _lets_public_in(place: RunnerPlace, api: "GitHubApi", group: int) -> bool:
    """May public repositories use a group of runners? One that is not listed is taken for open."""
    groups = await api.listed(
        f"{place.path}/actions/runner-groups",
        lambda each: (each["id"], bool(each.get("allows_public_repositories", True))),
        "runner_groups",
    )
    return (group, False) not in groups


async def _has_public(place: RunnerPlace, api: "GitHubApi") -> bool:
    """Has an organisation of Gitea or Forgejo a public repository? There are no groups of runners."""
    return not all(await api.listed(f"{place.path}/repos", lambda repository: bool(repository.get("private"))))


async def require_organisation(place: RunnerPlace, api: "GitHubApi") -> None:
    """Raises UserError for the account of a person, which can have no runners."""
    if place.repository or place.host.kind != "github":
        return
    found = (await api.get(f"/users/{place.owner}")).document()
    if found.get("type", "Organization") != "Organization":
        raise UserError(
            f"{place} is a person, and only organisations and repositories can have runners",
            f"name one repository: --owner {place.owner}/REPOSITORY",
        )
