"""Reads the records of named states, and replaces one only if nobody else has done so meanwhile."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Protocol

from coterie.features.state.named.record import Record, Revision, Writer, parse_record_untrusted
from coterie.formats.humanize import format_names
from coterie.node.interface import Node
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.transitions import build_transition
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN
from coterie_protocols.scheduling.finality.chains import OutdatedTransition
from coterie_protocols.scheduling.named_state.addresses import STATE_TOPIC_PREFIX, Address


class HasCursors(Protocol):
    def to_cursors(self) -> dict[str, str]: ...


class UnreadableRecord(UserError):
    """A record was written by a newer release, or by a faulty machine."""


@dataclass(frozen=True, slots=True)
class Register:
    """The asynchronous methods wait for as long as there is no quorum, so their callers limit the time."""

    node: Node

    def list_addresses(self) -> list[Address]:
        subjects = self.node.transitions.list_subjects(STATE_TOPIC_PREFIX)
        return sorted(Address(topic, *subject.split(" ", 1)) for topic, subject in subjects)

    def read(self, address: Address) -> Revision:
        """Return the last decision that this machine knows. Raise UnreadableRecord."""
        tip = self.node.transitions.get_tip(address.topic, address.subject)
        try:
            return Revision(address, parse_record_untrusted(tip.cursors if tip else {}), tip)
        except ValueError:
            problem = f"cannot read the record of the state {address.name}"
            raise UnreadableRecord(problem, "upgrade this machine, or use another name") from None

    def list_readable(self) -> list[Revision]:
        revisions: list[Revision] = []
        for address in self.list_addresses():
            with suppress(UnreadableRecord):  # its jobs and commands report it, and it must not hide the others
                revisions.append(self.read(address))
        return revisions

    def describe_fork(self, address: Address) -> str:
        fork = self.node.transitions.find_fork(address.topic, address.subject)
        if fork is None:
            return ""
        return (
            f"Two writers continued one version of the state at about {format_rfc3339(fork.position)}, because voters "
            "were restored or forced. The saves of one of them are missing."
        )

    def is_settled(self, address: Address) -> bool:
        """Return whether no known change awaits the voters."""
        head = next(self.node.transitions.iterate_history(address.topic, address.subject), None)
        return head is None or self.node.transitions.get_state(head) == "confirmed"

    def was_removed_after(self, address: Address, position: int) -> bool:
        """Return whether a later record has no creator. Every turn and every upload names one."""
        history = self.node.transitions.iterate_history(address.topic, address.subject)
        later = takewhile(lambda transition: transition.position > position, history)
        return any(transition.cursors.get("creator") == Record().to_cursors()["creator"] for transition in later)

    def is_active(self, writer: Writer | None) -> bool:
        """Return whether a writer's claim holds its task."""
        if writer is None or (run := self.node.runs.get(writer.run)) is None:
            return False
        states = (self.node.runs.get_task_state(run, task) for task in run.specs)
        return any(state.phase == "claimed" and state.claim and state.claim.cid == writer.claim for state in states)

    def describe_writer(self, writer: Writer) -> str:
        return f"run {writer.run[:RUN_CHARS_SHOWN]} on {self.node.members.get_name(writer.machine)}"

    def find_obstacle(self) -> str:
        """Return why this machine cannot rely on its records or change them now, or ""."""
        if missing := self.node.finality.missing_voters:
            names = format_names(list(map(self.node.members.get_name, missing)))
            return f"there is no quorum; unreachable voters: {names}"
        if self.node.log.is_partial:
            return "this machine is still receiving the coterie's history"
        return ""

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        with self.node.changes.watch() as changes:
            while not condition():
                await anext(changes)

    async def settle(self, address: Address) -> Revision:
        await self.wait_until(lambda: self.is_settled(address))
        return self.read(address)

    async def replace(self, base: Revision, record: HasCursors) -> bool:
        """Return whether the voters have put a record directly after `base`. Cancelling this does not stop them."""
        node = self.node
        address = base.address
        cursors = record.to_cursors()
        transition = build_transition(address.topic, address.subject, base.tip, cursors, node.me, node.now().wall_ms)
        try:
            await node.observe([transition])
        except OutdatedTransition:
            return False
        await self.wait_until(lambda: node.transitions.get_state(transition) != "pending")
        return node.transitions.get_state(transition) == "confirmed"
