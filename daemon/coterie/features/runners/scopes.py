"""Runner scopes (the organization or repository in which runners are registered) and their configuration."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from coterie.forge.hosts import Host, parse_owner
from coterie_protocols.errors import NotAllowed, UserError

if TYPE_CHECKING:
    from coterie.forge.client.api import GitHubApi  # not needed for reading the settings

_REPOSITORY: Final = re.compile(r"(?P<owner>(?:.*/)?[^/:]+)/(?P<name>[A-Za-z0-9._-]+)")
DEFAULT_GROUP: Final = 1
PREFIX: Final = "coterie"
PREFIX_HASH_CHARS: Final = 8
RUNNER_LABEL: Final = "coterie"
RUNNERS_MAX: Final = 10_000
"""GitHub's limit on the runners in one runner group."""


@dataclass(frozen=True, slots=True)
class RunnerScope:
    """An organization, or a single repository if `repository` is set."""

    host: Host
    owner: str
    repository: str = ""

    def __str__(self) -> str:
        return f"{self.host.name}/{self.name}"

    @property
    def name(self) -> str:
        """The name in the form `acme` or `acme/app`."""
        return f"{self.owner}/{self.repository}" if self.repository else self.owner

    @property
    def path(self) -> str:
        """The prefix of the scope's API routes."""
        return f"/repos/{self.name}" if self.repository else f"/orgs/{self.owner}"

    @property
    def web(self) -> str:
        """The scope's web URL, by which runners identify the scope."""
        return f"{self.host.web}/{self.name}"


@dataclass(frozen=True, slots=True)
class RunnerConfig:
    """The configuration of runners for the jobs of `owner` that request `label`. `owner` is as the user wrote it.

    If `shares_slots` is true, other jobs may keep up to half of the slots. `allows_public` means the user accepts that
    anyone's pull request may run on these machines.
    """

    owner: str
    label: str
    runners_max: int
    shares_slots: bool = True
    allows_public: bool = False

    def build_name_prefix(self, coterie_id: str, environment: Mapping[str, str] = MappingProxyType({})) -> str:
        """Return the name prefix of this configuration's runners. `coterie_id` makes it unique to one coterie."""
        text = f"{coterie_id}\n{parse_scope(self.owner, environment)}\n{self.label}".lower()
        return f"{PREFIX}-{hashlib.sha256(text.encode()).hexdigest()[:PREFIX_HASH_CHARS]}-"


def parse_scope(text: str, environment: Mapping[str, str]) -> RunnerScope:
    """Parse `acme`, `acme/app`, `github.com/acme` or `https://git.example.org/acme/app`. Raise UserError if invalid."""
    text = text.strip().rstrip("/")
    scheme, _, location = text.rpartition("://")
    parts = location.split("/")
    has_host = bool(scheme) or "." in parts[0] or ":" in parts[0] or parts[0] == "localhost"
    if len(parts) - has_host == 2 and (repository_match := _REPOSITORY.fullmatch(text)):
        owner = parse_owner(repository_match["owner"], environment)
        return RunnerScope(owner.host, owner.name, repository_match["name"])
    owner = parse_owner(text, environment)
    return RunnerScope(owner.host, owner.name)


async def require_private(scope: RunnerScope, api: "GitHubApi", group: int = DEFAULT_GROUP) -> None:
    """Raise NotAllowed if public repositories, and therefore anyone's pull request, could use the runners."""
    if scope.repository:
        is_open = not (await api.get(scope.path)).json_object().get("private", False)
    elif scope.host.dialect.has_runner_groups:
        is_open = await _allows_public_repositories(scope, api, group)
    else:
        is_open = await _has_public_repository(scope, api)
    if is_open:
        raise NotAllowed(
            f"{scope} allows public repositories to use its runners, so anyone's pull request could run on your "
            "machines",
            "disallow public repositories in the runner group, specify a private repository, or pass `--allow-public`",
        )


async def _allows_public_repositories(scope: RunnerScope, api: "GitHubApi", group: int) -> bool:
    """Return whether public repositories may use a runner group. Return True if the group is not listed."""
    groups = await api.list_all(
        f"{scope.path}/actions/runner-groups",
        lambda runner_group: (runner_group["id"], bool(runner_group.get("allows_public_repositories", True))),
        "runner_groups",
    )
    return (group, False) not in groups


async def _has_public_repository(scope: RunnerScope, api: "GitHubApi") -> bool:
    """Return whether a Gitea or Forgejo organization has a public repository. These forges have no runner groups."""
    return not all(await api.list_all(f"{scope.path}/repos", lambda repository: bool(repository.get("private"))))


async def require_organization(scope: RunnerScope, api: "GitHubApi") -> None:
    """Raise UserError if the scope is a personal GitHub account, which cannot have runners."""
    if scope.repository or scope.host.dialect.has_personal_runners:
        return
    account = (await api.get(f"/users/{scope.owner}")).json_object()
    if account.get("type", "Organization") != "Organization":
        raise UserError(
            f"{scope} is a personal account; only organizations and repositories can have runners",
            f"specify a repository: --owner {scope.owner}/REPOSITORY",
        )
