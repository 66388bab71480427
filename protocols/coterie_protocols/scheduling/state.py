"""The replicated state of a coterie: its members and runs, as a deterministic function of the set of events.

Events must be applied parents first; otherwise their order does not matter. Ops are recorded as they arrive and
evaluated lazily against the current authority, so a late membership change needs no second pass over the events.
"""

import hashlib
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import assert_never

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import (
    VOID_MAX,
    Act,
    Cache,
    Cancel,
    Checkpoint,
    Claim,
    CutPart,
    Done,
    Expand,
    Genesis,
    Join,
    NameHeir,
    Note,
    Occasion,
    Op,
    RecoveryKey,
    Register,
    Release,
    Remove,
    Rules,
    RunId,
    SetRoles,
    Submit,
    Unknown,
    Unregister,
    blobs_of,
    kept_name,
)
from coterie_protocols.encoding import Cid, Value, encode
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority, changed_rights, resolve_authority
from coterie_protocols.membership.entries import AuthorityOp, Member, authority_ops, rules_after
from coterie_protocols.scheduling.caches import Caches
from coterie_protocols.scheduling.checkpoints import Checkpoints
from coterie_protocols.scheduling.groups import Groups
from coterie_protocols.scheduling.hearsay import Hearsay
from coterie_protocols.scheduling.loaded_runs import CHANGED_MAX, LoadedRuns, WholePast
from coterie_protocols.scheduling.notes import NAMES, Noted, Notes
from coterie_protocols.scheduling.occasions import Occasions
from coterie_protocols.scheduling.registrations import Registration, Registrations
from coterie_protocols.scheduling.rights import Rights
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.run_records import run_id, run_of

Touched = tuple[RunId, str | None]
"""A run and one of its tasks that an event may have changed. A task of None means the whole run."""


class State:
    """The members and runs derived from the applied events."""

    def __init__(self, clock: Clock, loaded_max: int = CHANGED_MAX, *, keeps_all: bool = False) -> None:
        """`loaded_max` is the number of most recently changed runs whose records stay in memory after they finish.

        With `keeps_pruned_runs`, runs that other members prune are archived and can still be shown.
        """
        self._clock = clock
        self.keeps_all = keeps_all
        self._past: dict[RunId, Run] = {}
        clock.is_void = lambda event: self.authority.voids(event)
        self._authority_ops: list[AuthorityOp] = []
        self._runs: dict[RunId, Run] = {}
        self.groups = Groups()
        self._caches = Caches()
        self._occasions = Occasions()
        self._registrations = Registrations(clock)
        self._notes = Notes()
        self._rights = Rights(clock, self._registrations)
        self._authority: Authority | None = Authority({})
        self._loaded = LoadedRuns(clock, self._judge, loaded_max)
        self._hearsay = Hearsay(clock)
        self._checkpoints = Checkpoints(clock)
        self.coterie_name = ""

    def become(self, other: "State") -> None:
        """Adopt the contents of another state. Both objects share their attributes from then on."""
        self.__dict__ = other.__dict__

    @property
    def authority(self) -> Authority:
        """The members and their current and past roles."""
        if self._authority is None:
            self._authority = resolve_authority(self._authority_ops, self._clock)
        return self._authority

    def _judge(self) -> Authority:
        return self.authority

    def apply(self, event: Event) -> set[Touched]:
        """Apply an event whose parents have been applied, and return the runs and tasks that it may have changed."""
        if self._clock.cut.covers(event.header):
            return self._take_lasting(event)
        self._hearsay.take(event.header)
        touched: set[Touched] = self._judge_order() if self._clock.order_changed else set()
        if ops := authority_ops(event):
            touched |= self._enter(ops)
        if any(isinstance(op, Cancel) for op in event.ops):
            self._rights.automatic_cancels.take(event)
        for index, op in enumerate(event.ops):
            touched |= self._take(event.header, index, op)
        return touched | self._follow({id for id, _ in touched})

    def _take_lasting(self, event: Event) -> set[Touched]:
        """Apply the ops of an event below the horizon that remain effective."""
        touched = self._enter(ops) if (ops := authority_ops(event)) else set[Touched]()
        for index, op in enumerate(event.ops):
            run = run_of(event, index)
            if isinstance(op, Register | Unregister | Note | Checkpoint | CutPart) or run in self._clock.cut.kept:
                touched |= self._take(event.header, index, op)
                continue
            if isinstance(op, Done):
                self._caches.take(event.header, index, op)
            if self.keeps_all and run is not None and not self.is_excerpt:
                self._take_past(run, event.header, index, op)
        return touched | self._follow({id for id, _ in touched})

    def _take_past(self, id: RunId, header: Header, index: int, op: Op) -> None:
        """Apply an op about a run that other members have pruned. The run is kept only for display."""
        run = self._past.get(id)
        if run is None:
            run = self._past[id] = Run(id, self._rights, self._loaded.read)
        run.load()
        run.newest = header.cid
        run.take(header, index, op, WholePast(self._clock))
        self._loaded.change(run)

    def forget(self, checkpoint: Checkpoint) -> set[Touched]:
        """Prune the runs below a checkpoint's horizon, and return the remaining runs that this may have changed."""
        self._clock.heed(checkpoint)
        horizon = self._clock.cut
        pruned = {run.id for run in self._runs.values() if run.is_below(horizon) and run.id not in horizon.kept}
        if self.keeps_all:
            self._past |= {id: run for id, run in self._runs.items() if id in pruned}
        competitors = self._drop(pruned)
        unretained = (run for run in self._runs.values() if run.id not in horizon.kept)
        straddling = [run for run in unretained if run.least_lamport <= horizon.lamport]
        self._drop({run.id for run in straddling if not run.take_again(self._clock, but=horizon.covers)})
        retained = [self._runs[id] for id in horizon.kept if id in self._runs]
        for run in retained:
            run.take_again(self._clock)
        self._checkpoints.forget()
        self._registrations.judge_again()
        self._authority = None  # a new authority object invalidates cached run listings
        old_runs = (run for run in self._runs.values() if run.origin and run.origin.submitted_ms <= horizon.time_ms)
        affected = {
            id for id in (*competitors, *(run.id for run in (*straddling, *retained, *old_runs))) if id in self._runs
        }
        return {(id, None) for id in affected} | self._follow(affected)

    def _judge_order(self) -> set[Touched]:
        """Reevaluate everything that depends on the causal order, after an event that was assumed pruned has
        arrived.
        """
        self._clock.order_changed = False
        self._registrations.judge_again()
        self._rights.automatic_cancels.judge_again()
        runs = [run for run in self._runs.values() if run.has_rivals or run.has_cancels]
        for run in runs:
            run.take_again(self._clock)
        return {(run.id, None) for run in runs}

    @property
    def checkpoints(self) -> Mapping[Cid, tuple[Header, Checkpoint]]:
        """The checkpoints that are still relevant, by event CID."""
        return self._checkpoints.known

    def is_right(self, header: Header, op: Checkpoint) -> bool:
        """Return whether an admin wrote the checkpoint and its fingerprint of permanent events matches ours."""
        return self._checkpoints.is_right(header, op, self.authority)

    @property
    def heeded(self) -> tuple[Cid, ...]:
        """The events of the applied checkpoints, each preceded by the parts of its horizon."""
        return self._checkpoints.heeded()

    def vouchers(self, limit: int) -> tuple[Cid, ...]:
        """Return the events of the last `limit` applied checkpoints that are still effective."""
        return self._checkpoints.vouchers(limit, self.authority)

    def lasting(self) -> set[Cid]:
        """Return the events that pruning must retain.

        These contain current notes, caches, shared workflows or checkpoints, or are referenced by a removal or a role
        change.
        """
        referenced = {op.last for _, op in self._authority_ops if isinstance(op, Remove | SetRoles) and op.last}
        referenced |= self._checkpoints.events()
        return (
            referenced
            | self._notes.events()
            | self._caches.events(self.authority)
            | self._registrations.shared_events()
        )

    def _drop(self, run_ids: AbstractSet[RunId]) -> set[RunId]:
        for id in run_ids:
            del self._runs[id]
        competitors = self._occasions.forget(run_ids)
        for index in (self._rights.automatic_cancels, self.groups, self._loaded, self._hearsay):
            index.forget(run_ids)
        return competitors

    def _follow(self, ids: set[RunId]) -> set[Touched]:
        """Return the indirect changes in runs that have deferred tasks, concurrency groups, cancels or trigger keys."""
        runs = [run for id in ids if not (run := self._runs[id]).is_plain]
        changed = {
            run.id for run in runs if run.place_cells(self.authority) or run.cancels
        }  # a cancel may depend on whether a task has started
        for run in runs:
            changed |= self._occasions.judge(run, self.authority, self._clock.cut)
        for id in changed.union(run.id for run in runs):
            self.groups.watch(self._runs[id])
        return {(id, None) for id in changed}

    def _enter(self, ops: Sequence[AuthorityOp]) -> set[Touched]:
        """Resolve the authority again, and return the runs whose authors may have gained or lost roles."""
        self._authority_ops += ops
        previous, self._authority = self._authority, None
        if isinstance(ops[0][1], Genesis):
            self.coterie_name = ops[0][1].name
        runs = list(self._runs.values())
        if (
            previous is not None and self._loaded.dropped_any
        ):  # with all runs in memory, reevaluating them all is cheaper
            changed = changed_rights(previous, self.authority)
            runs = [run for run in runs if run.concerns(changed)]
        for run in runs:
            run.forget_all()
        return {(run.id, None) for run in runs}

    def unload_ended(self, *, saved: bool = False) -> None:
        """Evict the records of finished runs whose events are stored. `saved` means that all events are stored."""
        self._loaded.unload(saved=saved)

    def authority_with(self, event: Header, *ops: Genesis | Join | Rules | Act | RecoveryKey) -> Authority:
        """Return the authority that would result if this event were applied too."""
        return resolve_authority([*self._authority_ops, *((event, op) for op in ops)], self._clock)

    def guests_of(self, member: PeerId) -> frozenset[bytes]:
        """Return the truncated hashes of the entries of the current members that `member` invited."""
        authority = self.authority
        return frozenset(
            kept_name(header.cid)
            for header, op in self._authority_ops
            if isinstance(op, Join)
            and authority.owner_of(op.certificate.issuer) == member
            and header.author in authority.members
        )

    def _take(self, header: Header, index: int, op: Op) -> set[Touched]:
        self._caches.keep_for_others(blobs_of(op))
        match op:
            case Genesis() | Join() | Rules() | Remove() | SetRoles() | NameHeir() | RecoveryKey() | Unknown():
                return set()
            case Register() | Unregister():
                self._registrations.take(header, index, op, self.authority)
                return self._judge_cancels(op.name)
            case Note():
                self._notes.take(header, index, op, self.authority)
                return set()
            case Checkpoint() | CutPart():
                self._checkpoints.take(header, op, self.authority)
                return set()
            case Submit():
                run = self._run(run_id(header.cid, index), header)
                run.take(header, index, op, self._clock)
                self._rights.automatic_cancels.submit(run.id, header, op)
                self._occasions.take(run)
                self._hearsay.submitted(header, run)
                return {(run.id, None)}
            case Expand():
                self._rights.automatic_cancels.expand(header, op)
            case Done():
                self._caches.take(header, index, op)
            case Claim() | Release() | Cancel():
                pass
            case _:
                assert_never(op)
        run = self._run(op.run, header)
        run.take(header, index, op, self._clock)
        changes = {None} if isinstance(op, Cancel) else run.take_changes(self.authority) | {op.task}
        return {(run.id, task) for task in changes}

    def _judge_cancels(self, workflow: str) -> set[Touched]:
        """Reevaluate the cancels of a workflow's runs, because the member that registered it may cancel them."""
        runs = [run for run in self._occasions.all_for(workflow) if run.has_cancels]
        for run in runs:
            run.forget_all()
        return {(run.id, None) for run in runs}

    def _run(self, id: RunId, header: Header) -> Run:
        """Return the run that an event refers to, creating or reloading it if necessary, and mark it as changed."""
        run = self._runs.get(id)
        if run is None:
            run = self._runs[id] = Run(id, self._rights, self._loaded.read)
        run.load()
        run.newest = header.cid
        run.least_lamport = min(run.least_lamport, header.lamport)
        self._loaded.change(run)
        return run

    def missing_rules(self, peer: PeerId) -> Rules | None:
        """Return the `rules` op that `peer` must write to upgrade a coterie created by the first release.

        Return None if `peer` is not an admin, the coterie already has rules, or too many entries would be invalidated.
        """
        if self.authority.rules_from is not None or not self.authority.may(peer, "admin"):
            return None
        rules = rules_after(self._authority_ops)
        return rules if len(rules.void) <= VOID_MAX else None

    @property
    def members(self) -> Mapping[PeerId, Member]:
        """The members by peer id."""
        return self.authority.members

    def ever(self, peer: PeerId) -> Member | None:
        """Return the record of a current or former member."""
        return self.authority.ever(peer)

    def is_founder(self, peer: PeerId) -> bool:
        """Return whether the peer created the coterie. A founder's entry has the coterie's name, not the machine's."""
        member = self.ever(peer)
        return member is not None and member.entry == self._clock.coterie

    def noted_name(self, peer: PeerId) -> Noted | None:
        """Return the name that a member published in a note."""
        return self._notes.under(NAMES, peer, self.authority)

    def name_of(self, peer: PeerId) -> str:
        """Return a member's name, from its name note or else from its entry."""
        if name_note := self.noted_name(peer):
            return name_note.text
        member = self.ever(peer)
        name = peer if member is None else member.name
        return f"the founder of {name}" if self.is_founder(peer) else name

    def run(self, id: RunId) -> Run | None:
        """Return the run with this id, if its submitter had the `submit` role."""
        matches = (runs.get(id) for runs in (self._runs, self._past))
        return next((run for run in matches if run is not None and run.is_valid(self.authority)), None)

    def is_past(self, run: Run) -> bool:
        """Return whether other members have pruned the run, so that it is kept only for display."""
        return run.id in self._past

    @property
    def runs(self) -> tuple[Run, ...]:
        """All runs whose submitters had the `submit` role, in order of arrival."""
        runs = (*self._past.values(), *self._runs.values())
        return tuple(run for run in runs if run.is_valid(self.authority))

    @property
    def forgotten_ms(self) -> int:
        """The time up to which runs may be pruned or not yet received (Unix milliseconds). 0 if all runs are known."""
        snapshot = self._clock.excerpt
        return self._clock.cut.time_ms if snapshot is None else snapshot.time_ms

    @property
    def is_excerpt(self) -> bool:
        """Whether this peer has only a partial snapshot and is still receiving older runs."""
        return self._clock.excerpt is not None

    def forgotten_runs(self, repository: str, file: str) -> int:
        """Return the number of a workflow's runs that were pruned and are not archived locally."""
        archived = sum(1 for run in self._past.values() if run.origin and run.origin.file == (repository, file))
        return max(0, self._clock.cut.runs.get((repository, file), 0) - archived)

    @property
    def unfinished(self) -> tuple[Run, ...]:
        """The runs that are running or waiting."""
        runs = (run for run in self._loaded.unfinished() if run.id in self._runs)
        return tuple(run for run in runs if run.is_valid(self.authority))

    def owners(self, run: Run) -> tuple[PeerId, ...]:
        """Return the submitter of a run and, if different, the member that registered its workflow."""
        assert run.submission is not None, "a known run has a submission"
        return self._rights.owners(run.submission.header, run.submission.op, self.authority)

    def run_for(self, trigger_key: Occasion) -> Run | None:
        """Return the winning run for a trigger key."""
        return self._occasions.run_for(trigger_key, self.authority)

    def runs_for(self, workflow: str) -> tuple[Run, ...]:
        """Return the winning triggered runs of a registered workflow, in order of arrival."""
        return self._occasions.runs_for(workflow, self.authority)

    @property
    def registrations(self) -> Mapping[str, Registration]:
        """The registered workflows by name."""
        return self._registrations.current(self.authority)

    def notes(self, topic: str) -> Mapping[str, Noted]:
        """Return the notes of a topic by key."""
        return self._notes.about(topic, self.authority)

    def names(self, blob: Cid) -> bool:
        """Return whether any event references a blob other than as a cache."""
        return self._caches.is_named_beside(blob)

    @property
    def removable_caches(self) -> tuple[Cache, ...]:
        """All caches ever saved whose blobs have no other reference, whether or not they can be restored."""
        return self._caches.removable

    @property
    def caches(self) -> tuple[Cache, ...]:
        """The caches that jobs can restore, newest first."""
        return self._caches.known(self.authority)

    def digest(self) -> str:
        """Return the hex SHA-256 hash of the members, runs and registrations. Equal sets of events have equal
        digests.
        """
        members: list[Value] = [
            [member.peer, member.entry, sorted(member.roles)]
            for member in sorted(self.members.values(), key=lambda member: member.peer)
        ]
        hasher = hashlib.sha256(encode(members))
        for id in sorted(self._runs):
            if self._clock.cut and self._runs[id].origin is None:
                continue  # a peer that never had the submission cannot tell whether it was pruned
            hasher.update(self._runs[id].digest(self.authority))
        invalidated: list[Value] = [id for id in sorted(self._runs) if self._runs[id].void]
        hasher.update(encode([invalidated, self._registrations.digest_value(self.authority)]))
        return hasher.hexdigest()
