"""The record of a repository, stored as notes so that older peers replicate it without interpreting it.

The topic INDEX_TOPIC maps the ID of each repository to its `bound_name`. Each repository has its own topic, with one
note per field of its record. Only authorized pollers can write these topics (see `notes`).
"""

import hashlib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields, replace
from typing import Any, Final, Literal

from coterie_protocols.clock.provenance import HOST_TYPES, HostType, Provenance

TOPIC_PREFIX: Final = "repositories/"
INDEX_TOPIC: Final = f"{TOPIC_PREFIX}index"
DISCOVERY_TOPIC_PREFIXES: Final = ("repository ", "owner ")
"""The topics with the progress of discovery. Pollers derive events from them, so only pollers can write them."""
DISPATCH_TOPIC: Final = "dispatch"
"""The topic in which any submitter asks a poller to start a workflow."""
PROBLEMS: Final = "problems"
"""The subject of the topic in which a repository's poller lists its problems."""
REPORT_PROBLEMS: Final = "report-problems"
"""The subject of the topic in which each member says why it cannot report statuses, keyed by its peer ID."""
CURSORS: Final = "cursors"
"""The subject of the topic with the cursors of an added repository."""
REMOVED: Final = "removed"
"""The subject of the topic that keeps the names of a removed repository."""
RUN_NUMBERS: Final = "run-numbers"
"""The subject of the topic that says, by file name, how many numbers a moved workflow has used on the forge."""
NOTE_CHARS_MAX: Final = 256
_ID_CHARS: Final = 16

RepositoryMode = Literal["added", "discovered", "watched", "registered"]
"""What recorded a repository: `repository add`, the `github.owners` setting, `repository watch` or `workflow register`.

A registered repository has no notes. Its record is derived from its registrations.
"""
_MODES: Final = frozenset({"added", "discovered", "watched"})


@dataclass(frozen=True, slots=True)
class Repository:
    """A recorded repository. Its `id` never changes, even if the repository is renamed."""

    id: str
    name: str
    """The unique name in the coterie, such as `github.com/acme/app`. A directory's name has no host."""
    mode: RepositoryMode
    host_type: HostType
    full_name: str = ""
    """The value of `github.repository`, such as `Acme/app`."""
    url: str = ""
    """The clone URL, or the path of a directory. The path of a watched directory is not published."""
    server_url: str = ""
    api_url: str = ""
    host_id: str = ""
    """The forge's numeric ID for the repository. For a watched directory, this is its first commit."""
    member: str = ""
    """The peer ID of the member whose disk holds a directory."""
    default_branch: str = ""
    visibility: str = ""
    """`public` or `private`, or empty if the host does not say."""
    state: str = ""
    """`archived` or `deleted`, or empty while the repository is active."""
    former_names: str = ""
    """Earlier values of `name`, newest first and separated by spaces."""
    pull_request_target: str = ""
    """`true` if an added repository serves the `pull_request_target` event."""
    default_permissions: str = ""
    """`write` if the token of a job without `permissions` can write."""
    comment_commands: str = ""
    """The Unix time in milliseconds since which comments on pull requests can be commands, or `off`."""
    reuse_results: str = ""
    """`true` if a job takes the result of an identical earlier one instead of running."""
    shared_with: str = ""
    """The owner, such as `github.com/acme`, whose private repositories may use its workflows and actions."""
    owner: str = ""
    """The owner as `NAME ID`, with the forge's numeric ID. Read it through `owner_id`."""

    @property
    def owner_id(self) -> str:
        """The owner's ID, or an empty string. An older poller records a transfer without updating `owner`."""
        name, _, id_ = self.owner.partition(" ")
        return id_ if self.full_name.startswith(f"{name}/") else ""

    @property
    def hosted_owner(self) -> str:
        """The host and the owner, such as `github.com/acme`."""
        return self.name.rpartition("/")[0]

    @property
    def shares_workflows(self) -> bool:
        """Whether its owner's private repositories may use its workflows and actions. A transfer ends that."""
        return bool(self.shared_with) and self.shared_with == self.hosted_owner

    @property
    def bound_name(self) -> str:
        """The name to which secrets are bound: the hosted name, or the path of an added directory."""
        return self.url if self.host_type == "directory" and self.url else self.name

    @property
    def is_shared(self) -> bool:
        """Whether members take turns in polling it. Each machine that watches a clone has its own record."""
        return self.mode != "watched"

    @property
    def cursor_topic(self) -> str:
        """The topic of its cursors and transitions. That of a discovered repository changes with its name."""
        return build_discovery_topic(self.name) if self.mode == "discovered" else build_topic(self.id, CURSORS)

    def with_options_of(self, other: "Repository") -> "Repository":
        """Return this record with those fields of `other` that users choose, and the host does not report."""
        options = ("pull_request_target", "default_permissions", "comment_commands", "reuse_results", "shared_with")
        return replace(self, **{name: getattr(other, name) for name in options})

    def build_provenance(self) -> Provenance:
        """Return the provenance of a run whose commit no poller has vouched for."""
        return Provenance(self.id, self.host_type, self.url, self.server_url, self.api_url, self.mode == "added")


def derive_repository_id(*identity: str) -> str:
    """Return the ID for whatever identifies a repository permanently, so that all members derive the same ID."""
    return hashlib.sha256("\0".join(identity).encode(errors="surrogateescape")).hexdigest()[:_ID_CHARS]


def derive_watched_id(member: str, directory: str) -> str:
    """Return the ID of a directory that a member watches."""
    return derive_repository_id("watched", member, directory)


def build_topic(repository_id: str, subject: str = "record") -> str:
    """Return the topic of a repository's record, or of other state that only authorized pollers can write."""
    return f"{TOPIC_PREFIX}{repository_id}/{subject}"


def is_record_topic(topic: str) -> bool:
    """Return whether a topic has the index of repositories or the record of one."""
    return topic in (INDEX_TOPIC, build_topic(topic.removeprefix(TOPIC_PREFIX).partition("/")[0]))


def build_discovery_topic(hosted_name: str) -> str:
    """Return the topic under which members of every release keep a discovered repository's cursors."""
    return f"repository {hosted_name}"[:NOTE_CHARS_MAX]


def repository_to_notes(repository: Repository) -> dict[str, str]:
    """Return the notes of a repository's topic."""
    return {name: value[:NOTE_CHARS_MAX] for name, value in asdict(repository).items() if name != "id"}


def removal_to_notes(repository: Repository) -> dict[str, str]:
    """Return the part of a record that outlasts the repository's removal."""
    kept = ["name", "mode", "host_type", "full_name", "former_names"]
    if repository.host_type == "directory":
        kept.append("url")
    return {name: value for name, value in repository_to_notes(repository).items() if name in kept}


def parse_repository_untrusted(repository_id: str, notes: Mapping[str, str]) -> Repository | None:
    """Return the record in a repository's topic, or None if it is incomplete or of a kind that is unknown here."""
    if not notes.get("name") or notes.get("mode") not in _MODES or notes.get("host_type") not in HOST_TYPES:
        return None
    values: dict[str, Any] = {field.name: notes.get(field.name, "") for field in fields(Repository)}
    return Repository(**{**values, "id": repository_id})
