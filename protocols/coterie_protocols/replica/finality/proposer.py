"""Decides when this peer proposes. Only voters propose, and each waits for the more senior voters that it can reach.

Theory of operation
-------------------

Decisions form sequences, and each slot of a sequence is one instance of Paxos. A run either has its own sequence or
shares the coterie's sequence, which also holds the changes of voters. `Proposals` determines what to propose, `Rounds`
runs Paxos, and `Voter` is the acceptor. This module only determines when to start a round. Paxos tolerates competing
proposers, so the waiting here is not what keeps a slot from being decided twice: it saves messages and avoids livelock.

A *subject* is a run, or `VOTERS`. A change of a run makes it *ready*. Examining a ready subject has one of these
outcomes:

    outcome    when                                              ready again when
    idle       it needs no decision                              the run changes
    stalled    this peer is not a voter or reaches no quorum     the voters or their reachability change
    timed      there is nothing to propose yet, or a more        its timer is due
               senior voter has the turn
    proposing  it is this peer's turn                            the round ends, with or without a decision

A subject of the coterie's sequence is also *queued*, because it competes with others for the same slot. Queued subjects
become ready when a round of that sequence ends or one of its runs changes. If the proposal is to discard results, no
round is needed: the ops are written directly.

A voter's turn comes after `TAKEOVER_S` for each more senior voter that is reachable and not suspected. The wait
restarts whenever another proposer requests a vote, which shows that it is making progress, but ends after
`TAKEOVER_S_MAX`.

Invariants:

- At most one round per sequence and `ROUNDS_MAX` in total are in progress.
- If the local voter has accepted a value for the slot, that value is proposed. A vote that its proposer abandoned is
  thereby completed, which matters because an accepted abort or change of voters blocks lease renewals (see `voter`).
- A peer that has just regained a quorum waits one lease period before it treats a holder's lease as expired.
"""

import heapq
from collections.abc import Iterable
from functools import partial
from typing import Final

from coterie_protocols.clock.decisions import COTERIE_SEQUENCE, DecisionValue, Discard
from coterie_protocols.clock.ops import RunId
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.finality.rounds import Rounds
from coterie_protocols.replica.finality.voter import Voter
from coterie_protocols.replica.finality.voter_selection import VoterSelection
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.finality.proposals import Proposals
from coterie_protocols.scheduling.finality.quorum import Election
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler

ROUNDS_MAX: Final = 32
EXAMINED_PER_STIMULUS_MAX: Final = 64
TAKEOVER_S: Final = 1.5
"""How long a voter waits for each more senior voter."""
TAKEOVER_S_MAX: Final = 30.0
"""How long a voter waits at most while another voter is busy with other proposals."""
POLL_INTERVAL_S: Final = 1.0
"""How often to examine a run whose next decision depends on a lease or on another run."""
VOTERS: Final = RunId("")
"""The subject that stands for changes of the voters."""
TRANSITIONS: Final = RunId("/")
"""The subject that stands for the confirmation of transitions. Every other subject is a run."""


class Proposer:
    """Tracks the subjects that may need a decision. Times are monotonic seconds."""

    def __init__(
        self, scheduler: Scheduler, voter: Voter, rounds: Rounds, selection: VoterSelection, event_log: EventLog
    ) -> None:
        self._scheduler = scheduler
        self._quorum = scheduler.quorum
        self._voter = voter
        self._rounds = rounds
        self._selection = selection
        self._event_log = event_log
        self._proposals = Proposals(scheduler, lambda: self._last_abort[1])
        self._ready: dict[RunId, None] = {}
        self._stalled: dict[RunId, None] = {}  # until the voters or their reachability change
        self._queued: dict[RunId, None] = {}  # until the coterie's sequence is free or has advanced
        self._proposing: dict[str, RunId] = {}
        self._timers: list[tuple[float, RunId]] = []
        self._due: dict[RunId, float] = {}
        self._wanted_since: dict[RunId, tuple[Election, float]] = {}
        self._last_abort = (-1, 0.0)  # the number of aborts, and when that number was first seen
        self._chains_revision = 0, False
        self._contact_since: dict[tuple[str, ...], float] = {}

    def on_voters_changed(self) -> None:
        """Examine all waiting subjects again, because the voters or their reachability have changed."""
        self._ready |= {VOTERS: None} | self._stalled | dict.fromkeys(self._due) | self._queued
        self._stalled, self._queued = {}, {}
        has_quorum = self._quorum.has_quorum
        epochs = self._scheduler.state.sequence.get_epochs(self._scheduler.state.authority)
        reachable = {epoch.voters for epoch in epochs if has_quorum(epoch.voters)}
        self._contact_since = {voters: since for voters, since in self._contact_since.items() if voters in reachable}

    def add_changes(self, changed: Iterable[RunId]) -> None:
        """Record that runs have changed."""
        runs = [run for id in sorted(changed) if (run := self._quorum.get_run(id)) is not None]
        self._ready |= {run.id: None for run in runs}
        if any(run.sequence == COTERIE_SEQUENCE for run in runs):
            self._ready, self._queued = self._queued | self._ready, {}

    def propose_when_due(self, reaction: Reaction) -> None:
        """Examine the runs that have changed and the subjects whose timers are due."""
        now, state = reaction.now.monotonic, self._scheduler.state
        if self._last_abort[0] != state.abort_count:
            self._last_abort = state.abort_count, now
        if self._chains_revision != self._get_chains_revision():
            self._chains_revision = self._get_chains_revision()
            self._ready, self._queued = self._queued | self._ready | {TRANSITIONS: None}, {}
        self._rounds.advance(reaction)
        finished = [sequence for sequence in self._proposing if sequence not in self._rounds]
        self._ready |= {self._proposing.pop(sequence): None for sequence in finished}
        if COTERIE_SEQUENCE in finished:
            self._ready, self._queued = self._queued | self._ready, {}
        while self._timers and self._timers[0][0] <= now:
            due, subject = heapq.heappop(self._timers)
            if self._due.get(subject) == due:
                del self._due[subject]
                self._ready[subject] = None
        for _ in range(EXAMINED_PER_STIMULUS_MAX):
            if not self._has_ready_subject():
                break
            subject = next(iter(self._ready))
            for subjects in (self._ready, self._stalled, self._queued):
                subjects.pop(subject, None)
            self._examine(subject, reaction)

    def watch_open_vote(self, now: float) -> None:
        """Make sure that a value that this peer has accepted is decided even if its proposer fails."""
        self._schedule(VOTERS, now + TAKEOVER_S)

    def _get_chains_revision(self) -> tuple[int, bool]:
        """Return a value that changes whenever this peer may have other transitions to confirm."""
        return self._scheduler.state.chains.revision, self._scheduler.state.is_partial

    def _has_ready_subject(self) -> bool:
        return bool(self._ready) and len(self._rounds) < ROUNDS_MAX

    def _examine(self, subject: RunId, reaction: Reaction) -> None:
        now, run = reaction.now.monotonic, self._quorum.get_run(subject)
        wanted_since = self._wanted_since.pop(subject, None)
        if subject not in (VOTERS, TRANSITIONS) and (run is None or not self._may_need_decision(run)):
            return
        sequence = COTERIE_SEQUENCE if run is None or run.sequence is None else run.sequence
        election = self._quorum.get_election(sequence)
        if (
            election is None
            or (run is not None and self._quorum.get_epoch(run) is None)
            or self._quorum.me not in election.epoch.voters
            or not self._quorum.has_quorum(election.epoch.voters)
        ):
            self._stalled[subject] = None
            return
        self._contact_since.setdefault(election.epoch.voters, now)
        if sequence == COTERIE_SEQUENCE:
            self._queued[subject] = None
        if sequence in self._rounds:
            return
        proposal = self._build_proposal(subject, election, now)
        if proposal is None:
            if run is not None:
                self._schedule(subject, now + POLL_INTERVAL_S)
            return
        since = wanted_since[1] if wanted_since is not None and wanted_since[0] == election else now
        if (turn_at := self._compute_turn(subject, election, since)) > now:
            self._wanted_since[subject] = election, since
            self._schedule(subject, turn_at)
        elif isinstance(proposal, list):
            self._event_log.write(proposal, reaction)
        else:
            self._rounds.start(election, proposal, partial(self._refresh_value, subject, election), reaction)
            self._proposing[sequence] = subject

    def _may_need_decision(self, run: Run) -> bool:
        authority = self._scheduler.state.authority
        if not run.awaits_seal(authority):
            return False
        return (run.has_ended(authority) and run.is_over(authority)) or bool(self._proposals.find_claimed_tasks(run))

    def _build_proposal(self, subject: RunId, election: Election, now: float) -> DecisionValue | list[Discard] | None:
        if (accepted := self._voter.promises.get(election.slot).accepted) is not None:
            return accepted[1]
        if subject == VOTERS:
            return self._selection.build_change(election.epoch)
        if subject == TRANSITIONS:
            state = self._scheduler.state
            # A partial snapshot may omit a chain, and a duplicate of its confirmed transition would then seem new.
            return None if state.is_partial else state.build_confirmation()
        run = self._quorum.get_run(subject)
        if run is None or not run.awaits_seal(self._scheduler.state.authority):
            return None
        # A peer that was cut off has missed heartbeats, so it first gives every holder time to send one.
        may_expire = now >= self._contact_since.get(election.epoch.voters, now) + self._scheduler.settings.lease_s
        proposal = self._proposals.build(run, now, may_expire=may_expire)
        may_discard = self._scheduler.state.authority.has_role(self._quorum.me, "work")
        return None if isinstance(proposal, list) and not may_discard else proposal

    def _refresh_value(self, subject: RunId, election: Election, reaction: Reaction) -> DecisionValue | None:
        proposal = self._build_proposal(subject, election, reaction.now.monotonic)
        return None if isinstance(proposal, list) else proposal

    def _compute_turn(self, subject: RunId, election: Election, since: float) -> float:
        """Return the time at which this peer stops waiting for more senior voters."""
        voters, presence = election.epoch.voters, self._scheduler.presence
        seniors = voters[: voters.index(self._quorum.me)]
        rank = sum(self._quorum.is_reachable(voter) and voter not in presence.suspicions for voter in seniors)
        if rank == 0 or (subject == VOTERS and self._voter.promises.has_forgotten):
            return since
        return min(max(since, self._voter.last_request_at) + rank * TAKEOVER_S, since + TAKEOVER_S_MAX)

    def _schedule(self, subject: RunId, due: float) -> None:
        if due < self._due.get(subject, float("inf")):
            self._due[subject] = due
            heapq.heappush(self._timers, (due, subject))

    def deadline(self, now: float) -> float:
        """Return the time at which `propose_when_due` next has work to do."""
        has_new_transitions = self._chains_revision != self._get_chains_revision()
        if (
            has_new_transitions
            or self._has_ready_subject()
            or any(sequence not in self._rounds for sequence in self._proposing)
        ):
            return now
        return min(self._rounds.deadline(), self._timers[0][0] if self._timers else float("inf"))
