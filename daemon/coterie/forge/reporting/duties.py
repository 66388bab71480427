"""What a reporter is responsible for, and which member acts as that reporter.

For an added repository, the election is the poller's, without the members whose last report failed. Discovered
repositories have no such election, so a singleton task keeps the other members from reporting.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Protocol

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.singleton_tasks import find_holder
from coterie.forge.hosts import Owner
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.sync.added_poller import REPORTERS, elect_leader, read_pollers
from coterie.node.interface import Node
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import Repository, build_topic

FAILING: Final = "failing"
"""The first word of the note of a member that has failed to report a commit and has not yet succeeded with it."""
REPORTED_UNTIL: Final = "reported-until"
"""The key of the Unix time, in milliseconds, before which all ended runs have their statuses on the forge."""


@dataclass(frozen=True, slots=True)
class Election:
    """This member's current view of who reports."""

    is_elected: bool = False
    is_vacant: bool = False
    """Whether all candidates are failing. They all keep trying, and the first to succeed is elected."""
    needs_task: bool = False
    """Whether the reporter should also hold the singleton task."""
    other_holder: PeerId | None = None
    """The other member that holds the singleton task, if the task is needed."""
    rivals: Mapping[PeerId, str] = field(default_factory=dict[PeerId, str])
    """The other online members that may write statuses, with their notes."""
    is_shared: bool = False
    """Whether there is such a member, online or not."""
    record: Repository | None = None


class Duty(Protocol):
    """The statuses for which one member is responsible at a time."""

    @property
    def name(self) -> str:
        """The name of the singleton task, which is the same in all releases."""
        ...

    def covers(self, commit: Commit) -> bool:
        """Return whether a commit belongs to this duty."""
        ...

    def elect(self, *, is_failing: bool) -> Election:
        """Return the state of the election. `is_failing` says whether this member's last report failed."""
        ...

    def read_note(self, key: str) -> str:
        """Return one of the notes that the members share about this duty, or an empty string."""
        ...

    async def write_notes(self, notes: Mapping[str, str]) -> None:
        """Share notes with the other members, if the duty has a topic for them. May raise UserError."""
        ...


@dataclass(frozen=True, slots=True)
class RepositoryDuty:
    """The statuses of an added repository."""

    node: Node
    repository_id: str

    @property
    def name(self) -> str:
        return f"reports to repository {self.repository_id}"

    @property
    def _topic(self) -> str:
        return build_topic(self.repository_id, REPORTERS)

    def covers(self, commit: Commit) -> bool:
        return commit.added_id == self.repository_id

    def elect(self, *, is_failing: bool) -> Election:
        node, me, members = self.node, self.node.me, self.node.members
        record = node.coterie.repositories.get(self.repository_id)
        if record is None or record.state:
            return Election()
        pollers, notes = read_pollers(node, record), read_notes(node, self._topic)
        others = {member: notes.get(member, "") for member in sorted(pollers) if member != me}
        rivals = {member: note for member, note in others.items() if members.is_online(member)}
        failing = {member for member, note in rivals.items() if note.startswith(FAILING)}
        leader = elect_leader(node, record, failing | ({me} if is_failing else set()))
        return Election(leader == me, leader is None, rivals=rivals, is_shared=bool(others), record=record)

    def read_note(self, key: str) -> str:
        return read_notes(self.node, self._topic).get(key, "")

    async def write_notes(self, notes: Mapping[str, str]) -> None:
        if self.node.coterie.repositories.get(self.repository_id) is not None:
            await update_notes(self.node, self._topic, notes)


@dataclass(slots=True)
class OwnerDuty:
    """The statuses of an owner's discovered repositories. A member is known to have access once it holds the task."""

    node: Node
    owner: Owner
    _holders: set[PeerId] = field(default_factory=set[PeerId])

    @property
    def name(self) -> str:
        return f"reports to {self.owner}".lower()

    def covers(self, commit: Commit) -> bool:
        owner = commit.host, commit.repository.partition("/")[0].lower()
        return not commit.added_id and owner == (self.owner.host.name, self.owner.name.lower())

    def elect(self, *, is_failing: bool) -> Election:
        if (holder := _find_other_holder(self.node, self.name)) is not None:
            self._holders.add(holder)
        rivals = {member: "" for member in sorted(self._holders) if self.node.members.is_alive(member)}
        return Election(not is_failing, is_failing, True, holder, rivals, bool(self._holders))

    def read_note(self, key: str) -> str:
        return ""

    async def write_notes(self, notes: Mapping[str, str]) -> None:
        pass


def _find_other_holder(node: Node, name: str) -> PeerId | None:
    holder = find_holder(name, node.runs)
    return holder if holder is not None and holder != node.me and node.members.is_alive(holder) else None
