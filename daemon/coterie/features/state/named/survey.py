"""What the machines' answers say about a named state: its newest version, and why that cannot be had."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass

from coterie.features.state.named.holder import Answer
from coterie.features.state.named.record import Revision, Version
from coterie.formats.humanize import format_names
from coterie_protocols.errors import TryLater
from coterie_protocols.names import PeerId
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.named_state.addresses import Address


class Unavailable(TryLater):
    """A state cannot be used now. The message says why, and the hint how to continue without waiting."""


@dataclass(frozen=True, slots=True)
class Survey:
    replica: ReplicaQueries
    base: Revision
    answers: Mapping[PeerId, Answer]

    def list_holders(self, version: Version) -> list[PeerId]:
        return [member for member, answer in self.answers.items() if version.root in answer.roots]

    @property
    def versions(self) -> list[Version]:
        """The record's versions and the last witnessed one, newest first."""
        answers = (answer for member, answer in self.answers.items() if member in self.base.record.witnesses)
        witnessed = sorted(filter(None, (answer.witnessed for answer in answers)), key=lambda version: version.number)
        return list(dict.fromkeys((*witnessed[-1:], *self.base.record.versions)))

    @property
    def is_certain(self) -> bool:
        """Whether a witness has answered that has run without interruption, or none is needed."""
        witnesses = self.base.record.witnesses
        return not witnesses or any(witnesses.get(member) == answer.boot_ms for member, answer in self.answers.items())

    def find_newest(self) -> Version | None:
        """Return a version that is not older than any acknowledged save, if there is one. Raise Unavailable."""
        witnesses = self.base.record.witnesses
        silent = [member for member in witnesses if member not in self.answers]
        may_know_more = len(silent) == len(witnesses) or any(member in self.replica.members for member in silent)
        if not self.is_certain and may_know_more:
            names = format_names(sorted(map(self.replica.members.get_name, silent)))
            raise Unavailable(f"its last save may be on {names}, which cannot be reached", self._format_rollback())
        return next(iter(self.versions), None)

    def require_holders(self, version: Version) -> list[PeerId]:
        holders = self.list_holders(version)
        if not holders:
            problem = f"no reachable machine has version {version.number}"
            members = self.replica.members
            if silent := sorted(members.get_name(member) for member in members if member not in self.answers):
                problem += f" (unreachable: {format_names(silent)})"
            raise Unavailable(problem, self._format_rollback())
        return holders

    def find_problem(self) -> str:
        """Return why a job could not get the newest version, with the remedy, or ""."""
        if self.replica.members.lacks_privilege(self.replica.me, "state"):  # the others have told it nothing
            return f"this machine {explain_missing_privilege('state')}"
        try:
            if newest := self.find_newest():
                self.require_holders(newest)
        except Unavailable as error:
            return error.describe()
        return ""

    def _format_rollback(self) -> str:
        arguments = format_arguments(self.replica, self.base.address)
        available = next(filter(self.list_holders, self.versions), None)
        if available is None:
            return f"if it is permanently lost, start over: coterie state remove {arguments}"
        return f"if it is permanently lost, roll back: coterie state upload {arguments} --version {available.number}"


def name_repository(replica: ReplicaQueries, address: Address) -> str:
    repository = replica.coterie.repositories.get(address.repository_id)
    return address.repository_id if repository is None else repository.name


def format_arguments(replica: ReplicaQueries, address: Address) -> str:
    """Return the arguments that select a state in a command."""
    arguments = [address.name]
    if address.repository_id:
        arguments += ["--repository", name_repository(replica, address), "--ref", address.ref]
    if address.private_owner:
        arguments += ["--machine", address.private_owner]
    return shlex.join(arguments)
