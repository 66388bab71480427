"""The replicated state of a coterie: its members and runs, as a deterministic function of the set of events.

Events must be applied parents first; otherwise their order does not matter. Ops are recorded as they arrive and
evaluated lazily against the current authority, so a late membership change needs no second pass over the events.
"""

import hashlib
from collections.abc import Container, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, assert_never

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.decisions import Abort, Confirmation, Decision, Discard, Grant, SetVoters
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import (
    INVALIDATED_ENTRIES_MAX,
    AdminOp,
    Cache,
    Cancel,
    Checkpoint,
    Claim,
    Done,
    Expand,
    Genesis,
    HorizonPart,
    Join,
    Note,
    Op,
    RecoveryKey,
    Register,
    Release,
    Remove,
    Rules,
    RunId,
    Saved,
    SetRoles,
    SetSuccessor,
    Submit,
    TriggerKey,
    Unknown,
    Unregister,
    get_entry_prefix,
    get_referenced_blobs,
)
from coterie_protocols.clock.submission import TransitionRef
from coterie_protocols.clock.transitions import Observe
from coterie_protocols.consensus.certificates import DecisionRecord
from coterie_protocols.consensus.sequence import CoterieSequence, Epoch
from coterie_protocols.encoding import Cid, Value, encode
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority, find_changed_permissions, resolve_authority
from coterie_protocols.membership.entries import AuthorityOp, Member, build_rules_op, extract_authority_ops
from coterie_protocols.scheduling.authority.permissions import RunPermissions
from coterie_protocols.scheduling.blob_origins import BlobOrigins
from coterie_protocols.scheduling.caches import CacheIndex
from coterie_protocols.scheduling.checkpoints import CheckpointIndex
from coterie_protocols.scheduling.concurrency.groups import ConcurrencyGroups
from coterie_protocols.scheduling.finality.chains import ChainIndex, TransitionState
from coterie_protocols.scheduling.notes import NAMES_TOPIC, NoteIndex, NoteValue
from coterie_protocols.scheduling.runs.first_seen import FirstSeenTracker
from coterie_protocols.scheduling.runs.loaded_runs import RECENTLY_CHANGED_MAX, LoadedRuns, UnprunedCausalOrder
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import compute_run_id, get_run_id
from coterie_protocols.scheduling.triggers.registrations import Registration, RegistrationIndex
from coterie_protocols.scheduling.triggers.trigger_dedup import TriggerDeduplicator

Touched = tuple[RunId, str | None]
"""A run and one of its tasks that an event may have changed. A task of None means the whole run."""
_WORST_FIRST: Final[tuple[TransitionState, ...]] = ("lost", "unobserved", "pending")


def _get_awaited(run: Run) -> tuple[TransitionRef, ...]:
    order = run.submission.op.forge_order if run.submission else None
    return order.awaited if order else ()


class State:
    """The members and runs derived from the applied events."""

    def __init__(
        self, clock: Clock, loaded_max: int = RECENTLY_CHANGED_MAX, *, keeps_pruned_runs: bool = False
    ) -> None:
        """`loaded_max` is the number of most recently changed runs whose records stay in memory after they finish.

        With `keeps_pruned_runs`, runs that other members prune are archived and can still be shown.
        """
        self._clock = clock
        self.keeps_pruned_runs = keeps_pruned_runs
        self._archived: dict[RunId, Run] = {}
        clock.is_after_removal = lambda event: self.authority.is_after_removal(event)
        self._authority_ops: list[AuthorityOp] = []
        self._runs: dict[RunId, Run] = {}
        self.groups = ConcurrencyGroups()
        self.cache_index = CacheIndex()
        self.blob_origins = BlobOrigins()
        self._triggers = TriggerDeduplicator()
        self._registrations = RegistrationIndex(clock)
        self._notes = NoteIndex()
        self._permissions = RunPermissions(clock, self._registrations)
        self._authority: Authority | None = Authority({})
        self._loaded = LoadedRuns(clock, self._get_authority, loaded_max)
        self._first_seen = FirstSeenTracker(clock)
        self._checkpoints = CheckpointIndex(clock)
        self.sequence = CoterieSequence()
        self.chains = ChainIndex(self.sequence)
        self._uncertified: set[RunId] = set()  # runs with a decision by voters that are not known yet
        self.abort_count = 0
        """The number of aborts that have been applied."""
        self.greatest_order = 0
        """The greatest `Submit.order` that has been applied."""
        self.coterie_name = ""

    def replace_with(self, other: "State") -> None:
        """Take over the contents of `other`, which must not be used afterward. This state keeps its clock."""
        clock = self._clock
        vars(self).update(vars(other), _clock=clock)
        self._loaded.rebind(clock, self._get_authority)
        for part in (self._registrations, self._permissions.automatic_cancels, self._first_seen, self._checkpoints):
            part.rebind(clock)

    @property
    def authority(self) -> Authority:
        """The members and their current and past roles."""
        if self._authority is None:
            self._authority = resolve_authority(self._authority_ops, self._clock)
        return self._authority

    def _get_authority(self) -> Authority:
        return self.authority

    def apply(self, event: Event) -> set[Touched]:
        """Apply an event whose parents have been applied, and return the runs and tasks that it may have changed."""
        self._notes.clear_cache()
        touched = self._apply_to_sequence(event)
        if self._clock.horizon.covers(event.header):
            return touched | self._apply_below_horizon(event)
        self._first_seen.add_event(event.header)
        if self._clock.order_changed:
            touched |= self._reevaluate_causal_order()
        if ops := extract_authority_ops(event):
            touched |= self._apply_membership_ops(ops)
        if any(isinstance(op, Cancel) for op in event.ops):
            self._permissions.automatic_cancels.add_event(event)
        for index, op in enumerate(event.ops):
            touched |= self._apply_op(event.header, index, op)
        return touched | self._propagate_changes({id for id, _ in touched})

    def _apply_to_sequence(self, event: Event) -> set[Touched]:
        """Apply the ops about voters and the coterie's sequence. They stay effective below the horizon."""
        ops = [op for op in event.ops if isinstance(op, Decision | SetVoters | Observe)]
        if not ops:
            return set()
        epochs, chains = self.sequence.get_epochs(self.authority), set[str]()
        for op in ops:
            if isinstance(op, Observe):
                chains |= self.chains.add_observation(event.header, op)
                continue
            if isinstance(op, SetVoters):
                self.sequence.add_choice(event.header, op)
                continue
            record = DecisionRecord(event.header, op)
            self.sequence.add_decision(record)
            chains |= self.chains.add_decision(record)
            self.abort_count += isinstance(op.value, Abort) and (
                self.authority.had_role(event.header, "work") or self.sequence.is_valid(record, self.authority)
            )
            if op.run is not None and all(epoch.position != op.epoch for epoch in epochs):
                self._uncertified.add(op.run)
        touched = self._reevaluate_decisions(epochs) | self._touch_waiting_runs(chains)
        return touched | self._propagate_changes({id for id, _ in touched})

    def _reevaluate_decisions(self, previous: Sequence[Epoch]) -> set[Touched]:
        """Reevaluate the runs whose decisions may have become valid or invalid since the epochs were `previous`."""
        epochs = self.sequence.get_epochs(self.authority)
        if epochs == previous:
            return set()
        is_extension = epochs[: len(previous)] == previous
        candidates = (self._runs.get(id) for id in self._uncertified) if is_extension else self._runs.values()
        runs = [run for run in candidates if run is not None and run.sequence is not None]
        for run in runs:
            run.clear_derived()
        return {(run.id, None) for run in runs} | self._touch_waiting_runs(self.chains.reconsider())

    def _touch_waiting_runs(self, chains: Iterable[str]) -> set[Touched]:
        def is_waiting(id: RunId) -> bool:
            return id in self._runs and self._runs[id].awaits_seal(self.authority)

        return {(id, None) for id in self.chains.find_waiting_runs(chains, is_waiting)}

    def build_confirmation(self) -> Confirmation | None:
        """Return the pending transitions that the voters should confirm next."""
        return self.chains.build_confirmation(
            self.authority, lambda id: _get_awaited(run) if (run := self.run(id)) else ()
        )

    def get_confirmation(self, run: Run) -> TransitionState:
        """Return the worst state of the transitions that a run names. A grant or a seal settles the question."""
        if not run.awaits_seal(self.authority):
            return "lost" if run.is_sealed_duplicate(self.authority) and _get_awaited(run) else "confirmed"
        if not (awaited := _get_awaited(run)):
            return "confirmed"
        states = {self.chains.get_state(ref, self.authority) for ref in awaited}
        worst: TransitionState = next((state for state in _WORST_FIRST if state in states), "confirmed")
        if worst == "lost" and self.is_partial:  # its confirmation may be among the missing events
            worst = "unobserved"
        return "confirmed" if run.get_decisions(self.authority).has_grants else worst

    def find_current_grants(self, group: str) -> list[tuple[Header, Grant]]:
        """Return the grants that constrain the next grant in a concurrency group, newest first.

        These are the grants of the run that had the group last, and all grants back to the last one that was used.
        """
        grants, has_used = list[tuple[Header, Grant]](), False
        for record, grant in self.sequence.iterate_grants(group, self.authority):
            if has_used and grant.run != grants[0][1].run:
                break
            grants.append((record.header, grant))
            run = self.run(grant.run)
            is_running = run is not None and run.get_task_state(grant.task, self.authority).phase == "claimed"
            has_used |= not is_running and self.was_used(grant)
        return grants

    def was_used(self, grant: Grant) -> bool:
        """Return whether a granted task may have run steps. It has not if it was returned or its `if` was false."""
        run = self.run(grant.run)
        if run is None or run.get_decisions(self.authority).is_incomplete:
            return True
        current, done = run.get_grant(grant.task, self.authority), run.get_task_state(grant.task, self.authority).done
        return current is not None and current.op == grant and (done is None or done.op.status != "skipped")

    def _get_sequence_events(self) -> set[Cid]:
        grants = (item for group in self.sequence.groups for item in self.find_current_grants(group))
        used = {header.cid for header, grant in grants if self.was_used(grant)}
        unsealed = (run for run in self._runs.values() if run.awaits_seal(self.authority))
        chains = self.chains.get_retained_events((ref for run in unsealed for ref in _get_awaited(run)), self.authority)
        return used | chains | self.sequence.get_permanent_events(self.authority)

    def _apply_below_horizon(self, event: Event) -> set[Touched]:
        """Apply the ops of an event below the horizon that remain effective."""
        touched = self._apply_membership_ops(ops) if (ops := extract_authority_ops(event)) else set[Touched]()
        for index, op in enumerate(event.ops):
            run = get_run_id(event, index)
            if (
                isinstance(op, Register | Unregister | Note | Checkpoint | HorizonPart)
                or run in self._clock.horizon.retained_runs
            ):
                touched |= self._apply_op(event.header, index, op)
                continue
            self.blob_origins.add(op, is_temporary=False)
            if isinstance(op, Done | Saved):
                self.cache_index.add_result(event.header, index, op)
            if self.keeps_pruned_runs and run is not None and not self.is_partial:
                self._apply_to_archived(run, event.header, index, op)
        return touched | self._propagate_changes({id for id, _ in touched})

    def _apply_to_archived(self, id: RunId, header: Header, index: int, op: Op) -> None:
        """Apply an op about a run that other members have pruned. The run is kept only for display."""
        run = self._archived.get(id)
        if run is None:
            run = self._archived[id] = Run(id, self._permissions, self.sequence, self._loaded.reload)
        run.load()
        run.newest_event = header.cid
        run.apply(header, index, op, UnprunedCausalOrder(self._clock))
        self._loaded.mark_changed(run)

    def prune(self, checkpoint: Checkpoint) -> set[Touched]:
        """Prune the runs below a checkpoint's horizon, and return the remaining runs that pruning may have changed."""
        self._clock.apply_checkpoint(checkpoint)
        horizon, decisions = self._clock.horizon, self._get_sequence_events()
        for index in (self.sequence, self.chains):
            index.prune(lambda header: header.cid in decisions or not horizon.covers(header))
        pruned = {
            run.id for run in self._runs.values() if run.is_below(horizon) and run.id not in horizon.retained_runs
        }
        if self.keeps_pruned_runs:
            self._archived |= {id: run for id, run in self._runs.items() if id in pruned}
        competitors = self._drop_runs(pruned)
        unretained = (run for run in self._runs.values() if run.id not in horizon.retained_runs)
        straddling = [run for run in unretained if run.least_lamport <= horizon.lamport]
        self._drop_runs({run.id for run in straddling if not run.reapply(self._clock, exclude=horizon.covers)})
        retained = [self._runs[id] for id in horizon.retained_runs if id in self._runs]
        for run in retained:
            run.reapply(self._clock)
        self._notes.prune(horizon, self.authority)
        self._notes.forget_releases(horizon, self._runs.keys() | self._archived.keys())
        self._checkpoints.drop_obsolete()
        self._registrations.clear_cache()
        self._authority = None  # a new authority object invalidates cached run listings
        old_runs = (run for run in self._runs.values() if run.origin and run.origin.submitted_ms <= horizon.time_ms)
        affected = {
            id for id in (*competitors, *(run.id for run in (*straddling, *retained, *old_runs))) if id in self._runs
        }
        return {(id, None) for id in affected} | self._propagate_changes(affected)

    def _reevaluate_causal_order(self) -> set[Touched]:
        """Reevaluate everything that depends on the causal order.

        This is necessary after the arrival of an event that was assumed to be pruned.
        """
        self._clock.order_changed = False
        self._registrations.clear_cache()
        self._permissions.automatic_cancels.clear_cache()
        runs = [run for run in self._runs.values() if run.has_competing_claims or run.has_cancels]
        for run in runs:
            run.reapply(self._clock)
        return {(run.id, None) for run in runs}

    @property
    def checkpoints(self) -> Mapping[Cid, tuple[Header, Checkpoint]]:
        """The checkpoints that are still relevant, by event CID."""
        return self._checkpoints.by_event

    def is_valid_checkpoint(self, header: Header, op: Checkpoint) -> bool:
        """Return whether an admin wrote the checkpoint and its fingerprint of permanent events matches ours."""
        return self._checkpoints.is_valid(header, op, self.authority)

    @property
    def applied_checkpoints(self) -> tuple[Cid, ...]:
        """The events of the applied checkpoints, each preceded by the parts of its horizon."""
        return self._checkpoints.get_applied()

    def get_effective_checkpoints(self, limit: int) -> tuple[Cid, ...]:
        """Return the events of the last `limit` applied checkpoints that are still effective."""
        return self._checkpoints.get_effective(limit, self.authority)

    def get_retained_events(self) -> set[Cid]:
        """Return the events that pruning must retain.

        An event is retained if it contains a current note, cache, shared workflow, checkpoint or decision of the
        coterie's sequence, or if a removal or a role change refers to it.
        """
        referenced = {op.last for _, op in self._authority_ops if isinstance(op, Remove | SetRoles) and op.last}
        referenced |= self._checkpoints.get_events()
        return (
            referenced
            | self._notes.get_events()
            | self._get_sequence_events()
            | self.cache_index.get_events(self.authority)
            | self._registrations.get_shared_events()
        )

    def _drop_runs(self, run_ids: AbstractSet[RunId]) -> set[RunId]:
        for id in run_ids:
            del self._runs[id]
        self._uncertified -= run_ids
        competitors = self._triggers.drop_runs(run_ids)
        for index in (self._permissions.automatic_cancels, self.groups, self._loaded, self._first_seen):
            index.drop_runs(run_ids)
        return competitors

    def _propagate_changes(self, ids: set[RunId]) -> set[Touched]:
        """Return the indirect changes in runs that have deferred tasks, concurrency groups, cancels or trigger keys."""
        runs = [run for id in ids if not (run := self._runs[id]).is_simple]
        changed = {
            run.id for run in runs if run.expand_deferred_tasks(self.authority) or run.cancels
        }  # a cancel may depend on whether a task has started
        for run in runs:
            changed |= self._triggers.update_winner(run, self.authority, self._clock.horizon, self.get_confirmation)
        for id in changed.union(run.id for run in runs):
            self.groups.watch(self._runs[id])
        return {(id, None) for id in changed}

    def _apply_membership_ops(self, ops: Sequence[AuthorityOp]) -> set[Touched]:
        """Resolve the authority again, and return the runs whose authors may have gained or lost roles."""
        epochs = self.sequence.get_epochs(self.authority)
        self._authority_ops += ops
        previous, self._authority = self._authority, None
        if isinstance(ops[0][1], Genesis):
            self.coterie_name, self.sequence.founder = ops[0][1].name, ops[0][0].author
        runs = list(self._runs.values())
        if (
            previous is not None and self._loaded.has_evicted
        ):  # with all runs in memory, reevaluating them all is cheaper
            changed = find_changed_permissions(previous, self.authority)
            runs = [run for run in runs if run.is_affected_by(changed)]
        for run in runs:
            run.clear_derived()
        waiting = self._touch_waiting_runs(self.chains.reconsider())
        return {(run.id, None) for run in runs} | self._reevaluate_decisions(epochs) | waiting

    def unload_ended(self, *, saved: bool = False) -> None:
        """Evict the records of finished runs whose events are stored. `saved` means that all events are stored."""
        self._loaded.unload(saved=saved)

    def simulate_authority(self, event: Header, *ops: Genesis | Join | Rules | AdminOp | RecoveryKey) -> Authority:
        """Return the authority that would result if this event were applied too."""
        return resolve_authority([*self._authority_ops, *((event, op) for op in ops)], self._clock)

    def get_invitees(self, member: PeerId, peers: Container[PeerId]) -> frozenset[bytes]:
        """Return the truncated hashes of the entries of those `peers` that `member` invited."""
        authority = self.authority
        return frozenset(
            get_entry_prefix(header.cid)
            for header, op in self._authority_ops
            if isinstance(op, Join)
            and authority.get_key_owner(op.certificate.issuer) == member
            and header.author in peers
        )

    def _apply_op(self, header: Header, index: int, op: Op) -> set[Touched]:
        self.cache_index.add_other_references(get_referenced_blobs(op))
        is_temporary = isinstance(op, Done | Saved) and self.authority.was_ever_temporary(header.author)
        self.blob_origins.add(op, is_temporary=is_temporary)
        match op:
            case Genesis() | Join() | Rules() | Remove() | SetRoles() | SetSuccessor() | RecoveryKey() | Unknown():
                return set()
            case SetVoters() | Observe():
                return set()
            case Decision():
                if op.run is None:
                    return set()
                self._touch_run(op.run, header).apply(header, index, op, self._clock)
                return {(op.run, None)}
            case Register() | Unregister():
                self._registrations.add(header, index, op, self.authority)
                return self._reevaluate_cancels(op.name)
            case Note():
                self._notes.add(header, index, op, self.authority)
                return set()
            case Checkpoint() | HorizonPart():
                self._checkpoints.add(header, op, self.authority)
                return set()
            case Submit():
                run = self._touch_run(compute_run_id(header.cid, index), header)
                run.apply(header, index, op, self._clock)
                self._permissions.automatic_cancels.add_submission(run.id, header, op)
                self._triggers.add_run(run)
                self.chains.add_run(run.id, _get_awaited(run))
                if op.order > self.greatest_order and self.authority.had_role(header, "submit"):
                    self.greatest_order = op.order
                self._first_seen.add_run(header, run)
                return {(run.id, None)}
            case Expand():
                self._permissions.automatic_cancels.add_expansion(header, op)
            case Done():
                self.cache_index.add_result(header, index, op)
            case Saved():
                self.cache_index.add_result(header, index, op)
                if not op.changes_run:
                    return set()
            case Claim() | Release() | Cancel() | Discard():
                pass
            case _:
                assert_never(op)
        run = self._touch_run(op.run, header)
        run.apply(header, index, op, self._clock)
        changes = {None} if isinstance(op, Cancel) else run.pop_changes(self.authority) | {op.task}
        return {(run.id, task) for task in changes}

    def _reevaluate_cancels(self, workflow: str) -> set[Touched]:
        """Reevaluate the cancels of a workflow's runs, because the member that registered the workflow may cancel
        runs.
        """
        runs = [run for run in self._triggers.get_all_runs(workflow) if run.has_cancels]
        for run in runs:
            run.clear_derived()
        return {(run.id, None) for run in runs}

    def _touch_run(self, id: RunId, header: Header) -> Run:
        """Return the run that an event refers to, creating or reloading it if necessary, and mark it as changed."""
        run = self._runs.get(id)
        if run is None:
            run = self._runs[id] = Run(id, self._permissions, self.sequence, self._loaded.reload)
        run.load()
        run.newest_event = header.cid
        run.least_lamport = min(run.least_lamport, header.lamport)
        self._loaded.mark_changed(run)
        return run

    def build_missing_rules(self, peer: PeerId) -> Rules | None:
        """Return the `rules` op that `peer` must write to upgrade a coterie created by the first release.

        Return None if `peer` is not an admin, the coterie already has rules, or too many entries would be invalidated.
        """
        if self.authority.rules_from is not None or not self.authority.has_role(peer, "admin"):
            return None
        rules = build_rules_op(self._authority_ops)
        return rules if len(rules.invalidated_entries) <= INVALIDATED_ENTRIES_MAX else None

    @property
    def members(self) -> Mapping[PeerId, Member]:
        """The members by peer id."""
        return self.authority.members

    def get_log_length(self, peer: PeerId) -> int:
        """Return the `seq` of a peer's last known event."""
        return self._clock.get_log_length(peer)

    def get_member_record(self, peer: PeerId) -> Member | None:
        """Return the record of a current or former member."""
        return self.authority.find_current_or_former(peer)

    def is_founder(self, peer: PeerId) -> bool:
        """Return whether the peer created the coterie. A founder's entry has the coterie's name, not the machine's."""
        member = self.get_member_record(peer)
        return member is not None and member.entry == self._clock.coterie

    def get_name_note(self, peer: PeerId) -> NoteValue | None:
        """Return the name that a member published in a note."""
        return self._notes.get(NAMES_TOPIC, peer, self.authority)

    def get_name(self, peer: PeerId) -> str:
        """Return a member's name, from its name note or else from its entry."""
        if name_note := self.get_name_note(peer):
            return name_note.text
        member = self.get_member_record(peer)
        name = peer if member is None else member.name
        return f"the founder of {name}" if self.is_founder(peer) else name

    def run(self, id: RunId) -> Run | None:
        """Return the run with this id, if its submitter had the `submit` role."""
        for runs in (self._runs, self._archived):
            if (run := runs.get(id)) is not None and run.is_valid(self.authority):
                return run
        return None

    def get_submitted_run(self, id: RunId) -> Run | None:
        """Return the run with this id if its submission is known and not pruned, even if it is unauthorized."""
        run = self._runs.get(id)
        return None if run is None or run.origin is None else run

    def is_archived(self, run: Run) -> bool:
        """Return whether other members have pruned the run, so that it is kept only for display."""
        return run.id in self._archived

    @property
    def runs(self) -> tuple[Run, ...]:
        """All runs whose submitters had the `submit` role, in order of arrival."""
        runs = (*self._archived.values(), *self._runs.values())
        return tuple(run for run in runs if run.is_valid(self.authority))

    @property
    def horizon_ms(self) -> int:
        """The time up to which runs may be pruned or not yet received (Unix milliseconds). 0 if all runs are known."""
        snapshot = self._clock.partial_snapshot
        return self._clock.horizon.time_ms if snapshot is None else snapshot.time_ms

    @property
    def is_partial(self) -> bool:
        """Whether this peer has only a partial snapshot and is still receiving older runs."""
        return self._clock.partial_snapshot is not None

    def count_pruned_runs(self, repository: str, file: str) -> int:
        """Return the number of a workflow's runs that were pruned and are not archived locally."""
        archived = sum(1 for run in self._archived.values() if run.origin and run.origin.file == (repository, file))
        return max(0, self._clock.horizon.run_counts.get((repository, file), 0) - archived)

    @property
    def unfinished(self) -> tuple[Run, ...]:
        """The runs that are running or waiting."""
        runs = (run for run in self._loaded.get_unfinished() if run.id in self._runs)
        return tuple(run for run in runs if run.is_valid(self.authority))

    @property
    def unsealed(self) -> list[Run]:
        """The runs that are not final yet, apart from those that have ended long ago."""
        return self._loaded.get_unsealed()

    def has_event(self, cid: Cid) -> bool:
        return self._clock.has_event(cid)

    def get_owners(self, run: Run) -> tuple[PeerId, ...]:
        """Return the submitter of a run and, if different, the member that registered its workflow."""
        assert run.submission is not None, "a known run has a submission"
        return self._permissions.get_owners(run.submission.header, run.submission.op, self.authority)

    def get_last_registered_ms(self, name: str) -> int:
        return self._registrations.get_last_registered_ms(name, self.authority)

    def get_registrar(self, run: Run) -> PeerId | None:
        """Return the member that owned a run's registered workflow when the run was submitted."""
        assert run.submission is not None, "a known run has a submission"
        return self._permissions.get_registrar(run.submission.header, run.submission.op, self.authority)

    def get_owners_event(self, run: Run) -> Header:
        """Return the event that registered a run's workflow, or else the one that submitted the run."""
        assert run.submission is not None, "a known run has a submission"
        header = run.submission.header
        key = run.submission.op.trigger_key
        if key is None or self.get_registrar(run) is None:
            return header
        return self._registrations.find_last_register(key.workflow, header.lamport, self.authority) or header

    def get_run_for_trigger(self, trigger_key: TriggerKey) -> Run | None:
        """Return the winning run for a trigger key."""
        return self._triggers.get_winner(trigger_key, self.authority)

    def get_triggered_runs(self, workflow: str) -> tuple[Run, ...]:
        """Return the winning triggered runs of a registered workflow, in order of arrival."""
        return self._triggers.get_winners(workflow, self.authority)

    @property
    def registrations(self) -> Mapping[str, Registration]:
        """The registered workflows by name."""
        return self._registrations.get_current(self.authority)

    def get_notes(self, topic: str) -> Mapping[str, NoteValue]:
        """Return the notes of a topic by key."""
        return self._notes.get_topic(topic, self.authority)

    def list_note_topics(self) -> list[str]:
        """Return the topics that may have notes."""
        return self._notes.list_topics()

    def find_notes_missing_from(self, other: "State") -> Iterable[Header]:
        """Return the events of the notes that `other` would accept, but has neither received nor seen replaced."""
        return self._notes.find_missing_from(other._notes, other.authority)

    def get_note(self, topic: str, key: str) -> NoteValue | None:
        """Return the note for one key."""
        return self._notes.get(topic, key, self.authority)

    def list_note_authors(self, topic: str, key: str) -> tuple[PeerId, ...]:
        return self._notes.list_authors(topic, key)

    def references_blob(self, blob: Cid) -> bool:
        """Return whether any event references a blob other than as a cache."""
        return self.cache_index.has_other_reference(blob)

    @property
    def removable_caches(self) -> tuple[Cache, ...]:
        """All caches ever saved whose blobs have no other reference, whether or not they can be restored."""
        return self.cache_index.removable

    @property
    def caches(self) -> tuple[Cache, ...]:
        """The caches that jobs can restore, newest first."""
        return self.cache_index.get_restorable(self.authority)

    def has_early_cache(self, claim: Cid, blob: Cid) -> bool:
        """Return whether an attempt has published a cache before its result."""
        return (claim, blob) in self.cache_index.early

    def find_cache_author(self, blob: Cid) -> PeerId | None:
        """Return a member that has saved a blob as a cache."""
        return self.cache_index.find_author(blob)

    def digest(self) -> str:
        """Return the hex SHA-256 hash of the members, runs and registrations.

        Equal sets of events have equal digests.
        """
        members: list[Value] = [
            [member.peer, member.entry, sorted(member.roles - {"server"})]  # older peers do not know that role
            for member in sorted(self.members.values(), key=lambda member: member.peer)
        ]
        hasher = hashlib.sha256(encode(members))
        for id in sorted(self._runs):
            if self._clock.horizon and self._runs[id].origin is None:
                continue  # a peer that never had the submission cannot tell whether it was pruned
            hasher.update(self._runs[id].digest(self.authority))
        invalidated: list[Value] = [id for id in sorted(self._runs) if self._runs[id].invalidation]
        hasher.update(encode([invalidated, self._registrations.build_digest_value(self.authority)]))
        return hasher.hexdigest()
