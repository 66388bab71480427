"""The patterns of `coterie repository add 'acme/*'`, and which of their repositories may be added without an admin.

Only admins write these records. A pattern's credential is stored like a repository's, under the pattern's ID.
"""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from functools import lru_cache
from typing import Final

from pydantic import TypeAdapter, ValidationError

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.triggers.views import AddOptions
from coterie.node.interface import Node
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.repositories import Repository, build_topic, derive_repository_id
from coterie_protocols.scheduling.repository_patterns import is_pattern, matches_pattern
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

_RECORD_PREFIX: Final = "pattern "
_AUTOMATIC_PREFIX: Final = "automatic/"
"""Starts a key in a repository's record that says that no person chose it. A removal by any release deletes the key."""


@dataclass(frozen=True, slots=True)
class Pattern:
    """A pattern such as `github.com/acme/*`. `owner_id` and `selected` are the forge's IDs.

    `selected` has the repositories that matched when an admin added the pattern. Any other one is new. After
    `repository migrate` has added the pattern, a repository starts without running workflows.
    """

    name: str
    owner_id: str = ""
    selected: tuple[str, ...] = ()
    options: AddOptions = AddOptions()  # noqa: RUF009
    is_automatic: bool = False
    is_migration: bool = False

    @property
    def id(self) -> str:
        return derive_repository_id("pattern", self.name)

    @property
    def owner(self) -> str:
        return self.name.split("/")[-2]

    def as_repository(self) -> Repository:
        """Return a stand-in for the code that stores credentials and elects pollers. It is never recorded."""
        return Repository(self.id, self.name, "added", "git", full_name="/".join(self.name.split("/")[-2:]))

    def build_record(self) -> SharedRecord:
        return SharedRecord("variable", "", "", _RECORD_PREFIX + self.name, _ADAPTER.dump_json(self).decode())


_ADAPTER: Final = TypeAdapter(Pattern)


def override_options(defaults: AddOptions, given: AddOptions) -> AddOptions:
    return replace(defaults, **{key: value for key, value in asdict(given).items() if value not in (None, ())})


def read_patterns(records: Iterable[SharedRecord]) -> dict[str, Pattern]:
    """Return the valid patterns by ID, in order of name."""
    parsed = filter(None, (_parse(record.content) for record in records if record.name.startswith(_RECORD_PREFIX)))
    return {pattern.id: pattern for pattern in sorted(parsed, key=lambda pattern: pattern.name)}


@lru_cache(maxsize=256)
def _parse(content: str) -> Pattern | None:
    try:
        pattern = _ADAPTER.validate_json(content)
    except ValidationError:
        return None
    return pattern if is_pattern(pattern.name) else None


def find_pattern(patterns: Iterable[Pattern], name: str) -> Pattern | None:
    """Return the pattern that decides about a repository: of those that match, the one with the most literal text."""
    matching = (pattern for pattern in patterns if matches_pattern(pattern.name, name))
    return max(matching, key=lambda pattern: len(pattern.name.replace("*", "")), default=None)


def was_removed(repositories: RepositoryQueries, repository_id: str) -> bool:
    """Return whether a person has ever removed a repository. Discovery's own removals do not count."""
    removed = repositories.get_removed(repository_id)
    return removed is not None and removed.mode == "added"


def map_used_names(repositories: RepositoryQueries) -> dict[str, set[str]]:
    """Return the IDs that have had each name. Local secrets and policies belong to names, so they would pass on."""
    ids: dict[str, set[str]] = {}
    for repository in (*repositories, *repositories.list_removed()):
        for name in (repository.name, *repository.former_names.split()):
            ids.setdefault(name.lower(), set()).add(repository.id)
    return ids


async def record_origin(node: Node, repository_id: str, *, is_automatic: bool) -> None:
    """Record whether a person has added a repository. Raise UserError on failure.

    Each key is new, so that a removal which this machine has not heard of cannot have deleted it.
    """
    mark = {f"{_AUTOMATIC_PREFIX}{node.now().wall_ms}": "true"} if is_automatic else {}
    await update_notes(node, build_topic(repository_id), dict.fromkeys(_list_marks(node, repository_id), "") | mark)


def was_added_by(node: Node, pattern: Pattern, repository: Repository) -> bool:
    """Return whether a repository is added because it matched a pattern, and not because a person named it."""
    recorded = node.coterie.repositories.get(repository.id)
    if recorded is None or recorded.mode != "added":
        return False
    return repository.host_id in pattern.selected or bool(_list_marks(node, repository.id))


def list_resurrected(node: Node) -> list[Repository]:
    """Return the repositories that a machine added automatically because it had not heard of their removal."""
    repositories = node.coterie.repositories
    return [item for item in repositories if was_removed(repositories, item.id) and _list_marks(node, item.id)]


def _list_marks(node: Node, repository_id: str) -> list[str]:
    return [key for key in read_notes(node, build_topic(repository_id)) if key.startswith(_AUTOMATIC_PREFIX)]
