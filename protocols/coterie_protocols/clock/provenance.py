"""The provenance of a run: which recorded repository its files come from, and who vouches for that.

The submitting daemon writes the provenance, never its client. It is stored twice: in the `submit` op for decisions that
all peers make, and in the plan's `RunMetadata` for code that has only the plan.
"""

from dataclasses import asdict, dataclass
from typing import Final, Literal, cast

from coterie_protocols.dialects import DIALECTS, ForgeKind
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields

HostType = Literal[ForgeKind, "git", "directory"]
"""`git` is a Git server without a known API, and `directory` is a repository on a member's disk."""
HOST_TYPES: Final = frozenset({*DIALECTS, "git", "directory"})
PULL_REQUEST_MAX: Final = 2**53 - 1


@dataclass(frozen=True, slots=True)
class Provenance:
    """The origin of a run in a recorded repository. The actor, ref and commit are in the git metadata."""

    repository_id: str
    host_type: HostType
    url: str = ""
    """The clone URL, or the path of a directory on the member that holds it."""
    server_url: str = ""
    api_url: str = ""
    is_added: bool = False
    """Whether the repository was added explicitly, as opposed to being watched or discovered."""
    is_fetched: bool = False
    """Whether a poller fetched the commit and saw the event. Otherwise, they are only the submitter's word.

    Before granting a privilege, read this through `RepositoryQueries.get_provenance`, which checks the submitter.
    """
    is_fork: bool = False
    """Whether the code comes from a pull request from a fork."""
    pull_request: int = 0
    """The number of the pull request, or 0."""
    moved_as: str = ""
    """The name of a workflow that was moved from the forge's own Actions, and reports under the same names."""
    is_shadow: bool = False
    """Whether the forge's own Actions run the workflow too, so that this run must have no effects."""
    tree: str = ""
    """The ID of the Git tree that a poller fetched, if it is known."""


def provenance_to_value(provenance: Provenance) -> dict[str, str | int]:
    """Return the wire representation, which contains only the fields that are set."""
    return {name: value for name, value in asdict(provenance).items() if value}


def parse_provenance_untrusted(value: object) -> Provenance | None:
    """Parse the wire representation. Return None if it is absent or malformed, because older peers ignore it."""
    try:
        fields = Fields(value, "provenance")
        return Provenance(
            repository_id=fields.text("repository_id"),
            host_type=cast(HostType, fields.choice("host_type", HOST_TYPES)),
            url=fields.optional_text("url") or "",
            server_url=fields.optional_text("server_url") or "",
            api_url=fields.optional_text("api_url") or "",
            is_added=fields.has("is_added") and fields.flag("is_added"),
            is_fetched=fields.has("is_fetched") and fields.flag("is_fetched"),
            is_fork=fields.has("is_fork") and fields.flag("is_fork"),
            pull_request=fields.integer("pull_request", 1, PULL_REQUEST_MAX) if fields.has("pull_request") else 0,
            moved_as=fields.optional_text("moved_as") or "",
            is_shadow=fields.has("is_shadow") and fields.flag("is_shadow"),
            tree=fields.optional_text("tree") or "",
        )
    except BadMessage:
        return None
