"""The addresses of named states, and the roles that may change them."""

from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.ops import Role
from coterie_protocols.membership.authority import Authority
from coterie_protocols.names import PeerId

STATE_TOPIC_PREFIX: Final = "state/"
SUBMITTED_TOPIC: Final = "state/submitted"
REPOSITORY_PREFIX: Final = "state/repository/"
PRIVATE_PREFIX: Final = "state/private/"


@dataclass(frozen=True, slots=True, order=True)
class Address:
    """Identifies a named state. Only that of a repository has a `ref`."""

    topic: str
    name: str
    ref: str = ""

    @property
    def subject(self) -> str:
        return f"{self.name} {self.ref}"

    @property
    def repository_id(self) -> str:
        return self.topic.removeprefix(REPOSITORY_PREFIX) if self.topic.startswith(REPOSITORY_PREFIX) else ""

    @property
    def private_owner(self) -> PeerId | None:
        return PeerId(self.topic.removeprefix(PRIVATE_PREFIX)) if self.topic.startswith(PRIVATE_PREFIX) else None


def list_writing_roles(peer: PeerId, topic: str) -> tuple[Role, ...]:
    """Return the roles of which a member needs one. A machine that runs jobs writes on behalf of any of them."""
    if topic == PRIVATE_PREFIX + peer:
        return "work", "admin", "submit"
    return "work", "admin"


def may_write_state(peer: PeerId, topic: str, authority: Authority) -> bool:
    return any(authority.has_role(peer, role) for role in list_writing_roles(peer, topic))
