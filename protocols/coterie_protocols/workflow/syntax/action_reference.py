"""Parse the `uses` value of a step."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from coterie_protocols.names import IMAGE_PREFIX

_REPOSITORY: Final = re.compile(r"(?P<owner>[^/\\@]+)[/\\](?P<name>[^/\\@]+)(?P<path>[/\\][^@]+)?@(?P<ref>[^@]+)")
_SERVER: Final = re.compile(r"(https?)://([A-Za-z0-9][A-Za-z0-9.-]*(?::[0-9]{1,5})?)/")
SELF_PREFIX: Final = "$/"


@dataclass(frozen=True, slots=True)
class LocalAction:
    """An action in the workspace; `path` is relative to it."""

    path: str

    def __str__(self) -> str:
        return self.path


@dataclass(frozen=True, slots=True)
class SelfAction:
    """An action in the same repository and commit as the file that uses it. `path` is relative to the root."""

    path: str

    def __str__(self) -> str:
        return f"{SELF_PREFIX}{self.path}"


@dataclass(frozen=True, slots=True)
class ImageAction:
    """A container image."""

    image: str

    def __str__(self) -> str:
        return f"{IMAGE_PREFIX}{self.image}"


@dataclass(frozen=True, slots=True)
class RepositoryAction:
    """An action in a git repository at a tag, branch or commit. `path` is relative to the root and can be empty.

    `host` is set if `uses` is a URL, as Gitea and Forgejo allow, of a server other than github.com.
    """

    owner: str
    name: str
    path: str
    ref: str
    host: str = ""
    scheme: str = "https"

    @property
    def location(self) -> str:
        """The repository, preceded by its host if it has one."""
        return f"{self.host}/{self.repository}".removeprefix("/")

    @property
    def repository(self) -> str:
        """The repository as `owner/name`."""
        return f"{self.owner}/{self.name}"

    @property
    def version(self) -> str:
        """The repository and the ref, without the path."""
        return f"{self.location.lower()}@{self.ref}"

    @property
    def key(self) -> str:
        """The version-independent identity of the action: `owner/name[/path]` in lower case."""
        return f"{self.repository}/{self.path}".rstrip("/").lower()

    def __str__(self) -> str:
        return f"{f'{self.scheme}://' if self.host else ''}{self.location}/{self.path}".rstrip("/") + f"@{self.ref}"


ActionReference = LocalAction | SelfAction | ImageAction | RepositoryAction


def read_reference(uses: str) -> ActionReference | None:
    """Parse `uses`. Return None if it is not a valid action reference."""
    if uses.lower().startswith(IMAGE_PREFIX):
        return ImageAction(uses[len(IMAGE_PREFIX) :])
    if uses.startswith(("./", ".\\")):
        return LocalAction(uses.replace("\\", "/"))
    if uses.startswith(SELF_PREFIX):
        return SelfAction(uses.removeprefix(SELF_PREFIX))
    server = _SERVER.match(uses)
    match = _REPOSITORY.fullmatch(uses, server.end() if server else 0)
    if match is None:
        return None
    path = (match["path"] or "").replace("\\", "/").strip("/")
    if server is None or server[2].lower() == "github.com":
        return RepositoryAction(match["owner"], match["name"], path, match["ref"])
    return RepositoryAction(match["owner"], match["name"], path, match["ref"], server[2].lower(), server[1])


def iter_action_names(uses: str | None) -> Iterator[str]:
    """Yield the action or reusable workflow that `uses` refers to, in the format that policies use.

    Yield nothing for references into the run's own repository.
    """
    match read_reference(uses or ""):
        case RepositoryAction() as action:
            yield action.version
        case ImageAction() as image:
            yield str(image)
        case _:
            pass
