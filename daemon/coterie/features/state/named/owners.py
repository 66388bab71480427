"""Records which project the name of a command's state or schedule belongs to.

The owner has a chain of its own, beside that of the state: the witnesses of a running job depend on the position of
the state's record, and a member with release 0.7.0 would drop a field that it does not know.
"""

import json
from dataclasses import asdict, dataclass, replace
from typing import Final

from pydantic import TypeAdapter

from coterie.features.state.named.record import Revision
from coterie.features.state.named.register import Register, UnreadableRecord
from coterie.formats.projects import Project
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.named_state.addresses import Address

OWNER_REF: Final = "project"
"""No state of a command has a ref, so this address is free."""


@dataclass(frozen=True, slots=True)
class Owner:
    """`id` stays the same for all clones, and the project's runs carry it. `machine` has made the first claim."""

    id: str
    project: Project
    machine: PeerId

    def to_cursors(self) -> dict[str, str]:
        return {key: json.dumps(value, ensure_ascii=False) for key, value in asdict(self).items()}

    def describe(self, register: Register) -> str:
        return f"the project {self.project.label} on {register.node.members.get_name(self.machine)}"


_OWNER: Final = TypeAdapter(Owner)


class NameTaken(UserError):
    """A name belongs to another project."""

    code = "name-taken"

    def __init__(self, name: str, owner: str) -> None:
        super().__init__(
            f"the name {name} belongs to {owner}",
            "choose another --name, or add --take-over to give it to this project, with its data",
        )


def locate_owner(state: Address) -> Address:
    return replace(state, ref=OWNER_REF)


def parse_owner_untrusted(revision: Revision) -> Owner | None:
    """Raise UnreadableRecord."""
    if revision.tip is None:
        return None
    try:
        return _OWNER.validate_python({key: json.loads(text) for key, text in revision.tip.cursors.items()})
    except ValueError:
        problem = f"cannot read which project has the name {revision.address.name}"
        raise UnreadableRecord(problem, "upgrade this machine, or use another name") from None


def require_owner(register: Register, state: Address, project_id: str) -> None:
    """Raise NameTaken if a run's project has lost the name. A workflow, and a command of 0.7.0, has no project."""
    owner = parse_owner_untrusted(register.read(locate_owner(state))) if project_id else None
    if owner is not None and owner.id != project_id:
        raise NameTaken(state.name, owner.describe(register))
