"""Records which project the name of a command's state or schedule belongs to.

The owner has a chain that is separate from the state's: the witnesses of a running job depend on the position of
the state's record, and a member with release 0.7.0 would drop a field that it does not know.
"""

import json
from dataclasses import asdict, dataclass, replace
from typing import Final

from pydantic import TypeAdapter

from coterie.features.state.named.record import Revision
from coterie.features.state.named.register import Register, UnreadableRecord
from coterie.formats.projects import Project, parse_project_untrusted
from coterie_protocols.errors import UserError
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.named_state.addresses import Address
from coterie_protocols.workflow.run_metadata import RunMetadata

OWNER_REF: Final = "project"
"""No state of a command has a ref, so this address is free."""


@dataclass(frozen=True, slots=True)
class Owner:
    """`id` stays the same for all clones, and the project's runs carry it. `machine` has made the first claim.

    `id` is empty while only workflows have used the name. Those of all projects then share it.
    """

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

    def __init__(self, name: str, owner: str, *, is_for_command: bool = True) -> None:
        hint = "choose another --name, or add --take-over to give it to this project, with its data"
        if not is_for_command:
            hint = (
                f"choose another name, or take its data here: coterie exec --take-over --name {name} --state DIR true"
            )
        super().__init__(f"the name {name} belongs to {owner}", hint)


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


def require_owner(register: Register, state: Address, git: RunMetadata) -> None:
    """Raise NameTaken if the name is not that of a run's project. A run without a project is not checked."""
    project = parse_project_untrusted(git.project)
    if project is None or state.repository_id:
        return
    owner = parse_owner_untrusted(register.read(locate_owner(state)))
    if owner is None:
        return
    if git.project_id:
        is_taken = owner.id != git.project_id
    else:
        is_in_use = register.read(state).record.current or state.name in register.node.coterie.registrations
        is_taken = bool(owner.id and is_in_use) and not owner.project.is_same(project)
    if is_taken:
        raise NameTaken(state.name, owner.describe(register), is_for_command=bool(git.project_id))


def choose_workflow_owner(register: Register, state: Address, git: RunMetadata, machine: PeerId) -> Owner | None:
    """Return the owner to record for a workflow that has passed `require_owner`, or None to keep the present one.

    Without that record, the command of any project could claim the workflow's data, and lock the workflow out.
    """
    project = parse_project_untrusted(git.project)
    if project is None or git.project_id or state.repository_id:
        return None
    owner = parse_owner_untrusted(register.read(locate_owner(state)))
    if owner is not None and (owner.project.is_same(project) or register.read(state).record.current):
        return None
    return Owner("", project, machine)
