"""Reads from the clock which machines work on a list, and which cannot.

A pilot that cannot set up or start the command fails its job, so its machine and its reason need no message of their
own.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from coterie.features.items.live_claims import find_live_claim
from coterie.formats.humanize import truncate_to_line
from coterie.node.interface import Node
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import IMPLICIT_LABELS, Cid, PeerId
from coterie_protocols.scheduling.lists.jobs import list_pilots_of
from coterie_protocols.scheduling.runs.run import Run

DECLINED_S: Final = 20.0
"""A member that has released a pilot is declining if it takes no other for this long, despite a free slot."""
COMING_S_MAX: Final = 3.0
"""How long a member with a free slot counts as about to take a pilot."""
REASON_CHARS_MAX: Final = 400


@dataclass(slots=True)
class Crew:
    node: Node
    run: Run
    dispatcher: str
    claims: dict[Cid, PeerId] = field(default_factory=dict[Cid, PeerId])
    """The pilots that online members hold."""
    slots: dict[str, int] = field(default_factory=dict[str, int])
    """The slots that other jobs leave on the machines that have a pilot, or that can be expected to take one."""
    notices: list[str] = field(default_factory=list[str])
    problem: str = ""
    """Why no machine will run the remaining items."""
    _idle_since: dict[PeerId, float] = field(default_factory=dict[PeerId, float])

    def update(self, now: float) -> None:
        pilots = [self.run.specs[task] for task in list_pilots_of(self.run, self.dispatcher)]
        claims = filter(None, (find_live_claim(self.node, self.run, spec.id) for spec in pilots))
        self.claims = {claim.cid: claim.author for claim in claims}
        unfinished = [spec for spec in pilots if self.node.runs.get_task(self.run, spec.id).status is None]
        eligible = [peer for peer in self.node.members.online if pilots and self._could_help(peer, pilots[0])]
        idle = [peer for peer in eligible if peer not in self.claims.values()]
        failed = dict(self._iter_failures(pilots))
        free_slots = self.node.capacity.count_free_slots()
        self._idle_since = {peer: self._idle_since.get(peer, now) for peer in idle if free_slots.get(peer, 0) > 0}
        unable = dict(self._iter_excuses(pilots, idle, now, has_spare=len(unfinished) > len(self.claims))) | failed
        coming = [peer for peer, since in self._idle_since.items() if peer not in unable and now < since + COMING_S_MAX]
        self.slots = {peer: max(1, free_slots.get(peer, 0)) for peer in (*self.claims.values(), *coming)}
        descriptions = {peer: self._describe(peer, reason) for peer, reason in unable.items()}
        self.notices = [f"{'set aside' if peer in failed else 'not helping'}: {descriptions[peer]}" for peer in unable]
        self.problem = ""
        if not self.claims and eligible and unable.keys() >= set(eligible) and failed.keys() & eligible:
            self.problem = f"no machine can start the command: {'; '.join(descriptions.values())}"
        elif not unfinished:
            self.problem = "; ".join(("no job is left that could run the items", *descriptions.values()))

    def _could_help(self, peer: PeerId, pilot: TaskSpec) -> bool:
        """Its release does not matter here, so that an outdated machine is named."""
        capacity = self.node.capacity
        if not self.node.members.may(peer, "work") or not capacity.get_slots(peer):
            return False
        if capacity.get_policy_rejection(peer, capacity.get_task_facts(self.run, pilot)):
            return False
        return capacity.offers(peer, set(pilot.labels) - IMPLICIT_LABELS)

    def _iter_failures(self, pilots: list[TaskSpec]) -> Iterator[tuple[PeerId, str]]:
        for spec in pilots:
            done = self.node.runs.get_result(self.run, spec.id)
            if done is not None and done.op.status == "failure":
                yield done.header.author, done.op.outputs.get("problem") or done.op.reason

    def _iter_excuses(
        self, pilots: list[TaskSpec], idle: list[PeerId], now: float, *, has_spare: bool
    ) -> Iterator[tuple[PeerId, str]]:
        for peer in idle:
            if not self.node.capacity.offers(peer, pilots[0].labels):
                yield peer, "it runs 0.7, and needs an upgrade"
            elif now - self._idle_since.get(peer, now) >= DECLINED_S:
                reason = self._find_release_reason(pilots, peer) if has_spare else "the run has no spare job for it"
                if reason:
                    yield peer, reason

    def _find_release_reason(self, pilots: list[TaskSpec], peer: PeerId) -> str:
        claims = [claim for spec in pilots for claim in self.run.get_claims(spec.id) if claim.author == peer]
        if not claims:
            return ""
        _, release = self.node.runs.get_claim_outcome(self.run, max(claims, key=lambda claim: claim.header.lamport))
        return release[1].reason if release else ""

    def _describe(self, peer: PeerId, reason: str) -> str:
        return f"{self.node.members.get_name(peer)}: {truncate_to_line(reason, REASON_CHARS_MAX)}"
