"""A reference implementation of the state rules in SPEC.md: non-incremental, recursive and without caches.

It shares only the decoded events with the product code. Tests compare its results with those of `Run`.
"""

import base64
import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

import dag_cbor

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import (
    TASKS_MAX,
    Cancel,
    Claim,
    ConcurrencyGroup,
    Done,
    Expand,
    Genesis,
    Join,
    Register,
    Release,
    Rules,
    Submit,
    TaskSpec,
    Unregister,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

GIVE_UP_AFTER = 20
Roles = frozenset[str]
Verdict = tuple[str, int, Cid | None, Cid | None, int, bool]
"""(phase, attempt, winning claim, winning result, failures, lost)."""


def sha(*parts: bytes) -> bytes:
    """Return the SHA-256 digest of the concatenated parts."""
    return hashlib.sha256(b"".join(parts)).digest()


def binary_cid(cid: str) -> bytes:
    """Decode a base32 CID into its 36 bytes."""
    text = cid[1:].upper()
    return base64.b32decode(text + "=" * (-len(text) % 8))


def cbor_text(text: str) -> bytes:
    """Encode a CBOR text string of fewer than 256 bytes."""
    raw = text.encode()
    return (bytes([0x60 + len(raw)]) if len(raw) < 24 else bytes([0x78, len(raw)])) + raw


def run_name(event: Event, index: int) -> str:
    """Return the ID of the run that op `index` of an event submits."""
    return base64.b32encode(sha(f"{event.cid}/{index}".encode())).decode().lower()[:26]


@dataclass(frozen=True)
class RecordedOp:
    """An op and the event that contains it."""

    event: Event
    op: Claim | Release | Done | Expand | Cancel


def _place(event: Event) -> tuple[int, Cid]:
    return event.header.lamport, event.cid


def _rules_in(event: Event) -> list[Rules]:
    return [op for op in event.ops if isinstance(op, Rules)]


class ReferenceState:
    """The members and runs of a set of events."""

    def __init__(self, events: Iterable[Event]) -> None:
        self.events = {event.cid: event for event in events}
        self.past: dict[Cid, frozenset[Cid]] = {}
        for event in sorted(self.events.values(), key=lambda e: e.header.lamport):
            dependencies = {*event.header.parents, *([event.header.prev] if event.header.prev else [])}
            self.past[event.cid] = frozenset(dependencies.union(*(self.past[cid] for cid in dependencies)))
        self.roles = self._roles()

    def _roles(self) -> dict[PeerId, Roles]:
        """Compute the roles, using the version 2 rules if an admin enabled them."""
        entries = sorted((e for e in self.events.values() if e.header.prev is None), key=_place)
        certificates = [(e, op.certificate if isinstance(op := e.ops[0], Join) else None) for e in entries]
        admins = {
            e.header.author for e, certificate in certificates if certificate is None or "admin" in certificate.roles
        }
        rules = [e for e in self.events.values() if e.header.author in admins and _rules_in(e)]
        if not rules:
            return self._roles_of_first_comers()
        invalidated = {
            cid for e in rules for op in _rules_in(e) for cid in op.invalidated_entries if entries[0] not in rules
        }
        roles: dict[PeerId, Roles] = {}
        for index, (event, certificate) in enumerate(certificates):
            author = event.header.author
            if certificate is None:
                roles[author] = frozenset(("admin", "submit", "work", "observe"))
                continue
            before = {
                e.header.author for e, other in certificates[:index] if other and other.invite == certificate.invite
            }
            is_invalidated = event.cid in invalidated and len(before - {author}) >= certificate.uses
            if "admin" in roles.get(certificate.issuer, ()) and not is_invalidated:
                roles[author] = roles.get(author, frozenset()) | frozenset(certificate.roles)
        return roles

    def _roles_of_first_comers(self) -> dict[PeerId, Roles]:
        entries = [e for e in self.events.values() if e.header.prev is None]
        admitted: list[tuple[PeerId, Roles, PeerId | None]] = []
        for event in sorted(entries, key=lambda e: (e.header.lamport, e.cid)):
            op, author = event.ops[0], event.header.author
            if any(peer == author for peer, _, _ in admitted):
                continue
            if isinstance(op, Genesis):
                admitted.append((author, frozenset(("admin", "submit", "work", "observe")), None))
            elif isinstance(op, Join):
                certificate = op.certificate
                by_admin = any(peer == certificate.issuer and "admin" in roles for peer, roles, _ in admitted)
                if by_admin and sum(invite == certificate.invite for _, _, invite in admitted) < certificate.uses:
                    admitted.append((author, frozenset(certificate.roles), certificate.invite))
        return {peer: roles for peer, roles, _ in admitted}

    def may(self, event: Event, role: str) -> bool:
        """Return whether the event's author has the role."""
        return role in self.roles.get(event.header.author, ())

    def runs(self) -> dict[str, tuple[Event, Submit]]:
        """Return the runs whose authors may submit."""
        return {
            run_name(event, index): (event, op)
            for event in self.events.values()
            for index, op in enumerate(event.ops)
            if isinstance(op, Submit) and self.may(event, "submit")
        }

    def all_runs(self) -> dict[str, tuple[Event, Submit] | None]:
        """Return every run that any op mentions, with its submission if there is one, valid or not."""
        mentioned: dict[str, tuple[Event, Submit] | None] = {
            op.run: None
            for event in self.events.values()
            for op in event.ops
            if isinstance(op, Claim | Release | Done | Expand | Cancel)
        }
        for event in self.events.values():
            for index, op in enumerate(event.ops):
                if isinstance(op, Submit):
                    mentioned[run_name(event, index)] = (event, op)
        return mentioned

    def digest(self) -> str:
        """Compute the state digest (SPEC.md, section 9) with an independent codec."""
        entries: dict[PeerId, Cid] = {}
        for event in sorted(self.events.values(), key=lambda e: (e.header.lamport, e.cid)):
            if event.header.prev is None:
                entries.setdefault(event.header.author, event.cid)
        members = [[peer, entries[peer], sorted(roles)] for peer, roles in sorted(self.roles.items())]
        beside = [sorted(self.void()), [[name, cid] for name, cid in sorted(self.registered().items())]]
        runs = [sha(dag_cbor.encode(self.digest_of(name))) for name in sorted(self.all_runs())]
        return sha(dag_cbor.encode(members), *runs, dag_cbor.encode(beside)).hex()

    def digest_of(self, name: str) -> list[object]:
        """Return the part of a run that the state digest covers (SPEC.md, section 9)."""
        submitted = self.all_runs()[name]
        run = ReferenceRun(self, name, *submitted) if submitted else None
        cids_by_task: dict[str, list[list[Cid]]] = {}
        cancels: set[Cid] = set()
        for event in self.events.values():
            for op in event.ops:
                if isinstance(op, Cancel) and op.run == name:
                    cancels.add(event.cid)
                elif isinstance(op, Claim | Release | Done | Expand) and op.run == name:
                    lists = cids_by_task.setdefault(op.task, [[], [], [], []])
                    lists[(Claim, Release, Done, Expand).index(type(op))].append(event.cid)
        tasks: dict[str, list[object]] = {}
        for task, lists in cids_by_task.items():
            tasks[task] = [sorted(set(item)) for item in lists]
            if run is not None and task in run.tasks:
                tasks[task] += run.verdict(task)[:4]
        return [name, submitted[0].cid if submitted else None, tasks, sorted(cancels)]

    def registered(self) -> dict[str, Cid]:
        """Return the CID of the latest registration of each registered workflow."""
        return {name: history[-1][0].cid for name, history in self.registering().items() if history and history[-1][1]}

    def registering(self) -> dict[str, list[tuple[Event, bool]]]:
        """Return the valid ops for each workflow name, in order, as (event, is_registration) pairs."""
        records = sorted(
            (event.header.lamport, event.cid, index)
            for event in self.events.values()
            for index, op in enumerate(event.ops)
            if isinstance(op, Register | Unregister) and self.may(event, "submit")
        )
        histories: dict[str, list[tuple[Event, bool]]] = {}
        for _, cid, index in records:
            event = self.events[cid]
            op = event.ops[index]
            assert isinstance(op, Register | Unregister)
            before = histories.setdefault(op.name, [])
            past = [
                (record.header.author, is_registration)
                for record, is_registration in before
                if record.cid in {cid, *self.past[cid]}
            ]
            is_free = not past or not past[-1][1] or past[-1][0] == event.header.author
            if is_free or self.may(event, "admin") or not self.is_under_rules(event):
                before.append((event, isinstance(op, Register)))
        return histories

    def is_under_rules(self, event: Event) -> bool:
        """Return whether the version 2 rules apply to the event."""
        first = [(e.header.author, e.ops[0]) for e in self.events.values() if e.header.prev is None]
        admins = {
            author
            for author, op in first
            if isinstance(op, Genesis) or (isinstance(op, Join) and "admin" in op.certificate.roles)
        }
        return any(
            isinstance(op, Rules) and other.header.author in admins and other.header.lamport < event.header.lamport
            for other in self.events.values()
            for op in other.ops
        )

    def void(self) -> set[str]:
        """Return the runs that lost their trigger key to another run."""
        by_trigger_key: dict[object, list[tuple[bool, int, str]]] = {}
        for name, (event, op) in self.runs().items():
            if op.trigger_key is not None:
                run = self.run(name)
                finished = all(run.status(task) is not None for task in run.tasks)
                by_trigger_key.setdefault(op.trigger_key, []).append((not finished, event.header.lamport, name))
        return {name for candidates in by_trigger_key.values() for _, _, name in sorted(candidates)[1:]}

    def fate(self, name: str, task: str) -> tuple[str | None, bool]:
        """Return a task's status and whether it is ready."""
        run = self.run(name)
        status = run.status(task)
        return ("cancelled", False) if status is None and name in self.void() else (status, run.ready(task))

    def run(self, name: str) -> "ReferenceRun":
        """Return a valid run by ID."""
        return ReferenceRun(self, name, *self.runs()[name])


def is_tick(op: Submit) -> bool:
    """Return whether a schedule triggered the submission."""
    return op.event == "schedule"


def _iter_groups(event: Event) -> Iterator[tuple[str, str, ConcurrencyGroup, tuple[int, str] | None]]:
    """Yield (run, task, group, queue position or None) for each concurrency group that an event names."""
    for index, op in enumerate(event.ops):
        if isinstance(op, Submit):
            run = run_name(event, index)
            position = (event.header.lamport, run)
            if op.group:
                yield run, "", op.group, position
            for task in op.tasks:
                if task.group:
                    yield run, task.id, task.group, None if task.needs else position
        elif isinstance(op, Expand):
            for task in op.tasks:
                if task.group:
                    yield op.run, task.id, task.group, None


class ReferenceRun:
    """One run in the reference implementation."""

    def __init__(self, world: ReferenceState, name: str, event: Event, op: Submit) -> None:
        self.world, self.name, self.event, self.op = world, name, event, op
        self.refused: set[str] = set()
        self.cells: dict[str, list[str]] = {}
        self.ids = {task.id for task in op.tasks}
        self.tasks = {task.id: task for task in op.tasks}
        for task in op.tasks:
            self._unfold(task)

    def _unfold(self, placeholder: TaskSpec) -> None:
        """Replace a deferred task with its matrix tasks, if there are any and they fit."""
        combinations = (
            {combination.id: combination for combination in self._matrix_jobs(placeholder)}
            if placeholder.deferred
            else {}
        )
        if not combinations:
            return
        others = {id: task for id, task in self.tasks.items() if id != placeholder.id}
        if (
            len(combinations) < len(self._matrix_jobs(placeholder))
            or combinations.keys() & self.ids
            or len(combinations | others) > TASKS_MAX
        ):
            self.refused.add(placeholder.id)
            return
        tasks: dict[str, TaskSpec] = {}
        for id, task in self.tasks.items():
            tasks |= combinations if id == placeholder.id else {id: task}
        self.tasks = tasks
        self.cells[placeholder.id] = list(combinations)
        self.ids |= combinations.keys()

    def _matrix_jobs(self, placeholder: TaskSpec) -> list[TaskSpec]:
        phase, _, claim, result, *_ = self.verdict(placeholder.id)
        if phase != "ended" or self._status(placeholder.id, result) != "success":
            return []
        author = self.world.events[result].header.author if result else None
        record = [
            (record.event.cid, record.op.tasks)
            for record in self.get_ops(Expand, placeholder.id)
            if isinstance(record.op, Expand) and record.op.claim == claim and record.event.header.author == author
        ]
        tasks = min(record)[1] if record else ()
        same = {"job": placeholder.job, "needs": placeholder.needs, "deferred": False}
        return [
            replace(combination, conditional=combination.conditional or placeholder.conditional, **same)
            for combination in tasks
        ]

    def get_ops(self, kind: type[Claim] | type[Release] | type[Done] | type[Expand], task: str) -> list[RecordedOp]:
        """Return the ops of one kind for a task. If an event has several, only the last is used."""
        last: dict[Cid, RecordedOp] = {}
        for event in self.world.events.values():
            for op in event.ops:
                if isinstance(op, kind) and op.run == self.name and op.task == task:
                    last[event.cid] = RecordedOp(event, op)
        return list(last.values())

    def order(self, task: str, attempt: int, peer: PeerId) -> tuple[int, bytes]:
        """Return a peer's sort key for an attempt. The nearest peer sorts first."""
        head = sha(*sorted(binary_cid(parent) for parent in self.event.header.parents))
        task_hash = sha(b"\xa2", cbor_text("run"), cbor_text(self.name), cbor_text("task"), cbor_text(task))
        combined = sha(head, task_hash, attempt.to_bytes(4, "big") if attempt > 1 else b"")
        distance = sum(bin(a ^ b).count("1") for a, b in zip(combined, sha(peer.encode()), strict=True))
        return distance, sha(combined, peer.encode())

    def valid_claims(self, task: str, attempt: int) -> list[RecordedOp]:
        """Return the workers' claims that supersede a valid claim of the previous attempt and follow no competing
        claim.
        """
        if attempt == 0:
            return []
        before = {record.event.cid for record in self.valid_claims(task, attempt - 1)}
        valid: list[RecordedOp] = []
        claims = [record for record in self.get_ops(Claim, task) if record.op.attempt == attempt]
        for record in sorted(claims, key=lambda item: item.event.header.lamport):
            assert isinstance(record.op, Claim)
            follows = attempt == 1 or record.op.supersedes in before
            knew = any(other.event.cid in self.world.past[record.event.cid] for other in valid)
            if follows and not knew and self.world.may(record.event, "work"):
                valid.append(record)
        return valid

    def verdict(self, task: str, attempt: int = 1, failures: int = 0, last: Cid | None = None) -> Verdict:
        """Return the state of a task, starting at `attempt`: open, claimed or ended."""
        claims = self.valid_claims(task, attempt)
        if not claims:
            return "open", attempt, last, None, failures, False
        authors = {record.event.cid: record.event.header.author for record in claims}

        def rank(cid: Cid) -> tuple[int, bytes]:
            return self.order(task, attempt, authors[cid])

        holder = min(authors, key=rank)
        results = [
            (rank(record.op.claim), record.event.cid, record.op)
            for record in self.get_ops(Done, task)
            if isinstance(record.op, Done)
            and record.op.attempt == attempt
            and authors.get(record.op.claim) == record.event.header.author
        ]
        if results:
            _, cid, result = min(results, key=lambda item: item[:2])
            if result.status != "failure" or failures >= self.op.retries:
                return "ended", attempt, result.claim, cid, failures, False
            return self.verdict(task, attempt + 1, failures + 1, holder)
        given_up = any(
            isinstance(record.op, Release)
            and record.op.claim == holder
            and record.event.header.author == authors[holder]
            for record in self.get_ops(Release, task)
        )
        if given_up and attempt - failures >= GIVE_UP_AFTER:
            return "open", attempt + 1, holder, None, failures, True
        if given_up or self.valid_claims(task, attempt + 1):
            return self.verdict(task, attempt + 1, failures, holder)
        return "claimed", attempt, holder, None, failures, False

    def cancelled(self, task: str = "") -> bool:
        """Return whether an authorized member cancelled the run or, if given, the task."""
        began = any(map(self._began, [task] if task else self.tasks))
        return any(
            isinstance(op, Cancel)
            and (op.run, op.task) == (self.name, task)
            and (self.world.may(event, "submit") or (task != "" and self.world.may(event, "work")))
            and not (op.waiting and began)
            and (not self.world.is_under_rules(event) or self._is_owner(event) or self._is_demanded(event, op))
            for event in self.world.events.values()
            for op in event.ops
        )

    def _is_owner(self, event: Event) -> bool:
        owners = {self.event.header.author}
        if self.op.trigger_key:
            records = self.world.registering().get(self.op.trigger_key.workflow, [])
            earlier = [
                record
                for record, is_registration in records
                if is_registration and record.header.lamport < self.event.header.lamport
            ]
            owners |= {record.header.author for record in earlier[-1:]}
        return event.header.author in owners or self.world.may(event, "admin")

    def _is_demanded(self, event: Event, cancel: Cancel) -> bool:
        """Return whether a concurrency group or the next run of a schedule justifies the cancellation."""
        started = {
            op.trigger_key.workflow for op in event.ops if isinstance(op, Submit) and is_tick(op) and op.trigger_key
        }
        if is_tick(self.op) and self.op.trigger_key and self.op.trigger_key.workflow in started:
            return True
        past = [self.world.events[cid] for cid in self.world.past[event.cid]]
        named = [item for other in {e.cid: e for e in [*past, self.event]}.values() for item in _iter_groups(other)]
        own_groups = {group.name for run, task, group, _ in named if (run, task) == (self.name, cancel.task)}
        own_position = (self.event.header.lamport, self.name)
        return any(
            group.name in own_groups
            and (run != self.name or (task != cancel.task and task != "" and cancel.task != ""))
            and (group.cancel_in_progress or cancel.waiting)
            and (position is None or position >= own_position)
            for other in past
            for run, task, group, position in _iter_groups(other)
        )

    def _began(self, task: str) -> bool:
        phase, *_, failures, _ = self.verdict(task)
        return phase != "open" or failures > 0

    def failed(self, task: str) -> bool:
        """Return whether a task failed according to its own records."""
        phase, _, _, result, _, lost = self.verdict(task)
        return lost or (phase == "ended" and self._status(task, result) == "failure")

    def _status(self, task: str, result: Cid | None) -> str:
        return next(
            record.op.status
            for record in self.get_ops(Done, task)
            if record.event.cid == result and isinstance(record.op, Done)
        )

    def status(self, task: str) -> str | None:
        """Return the task's final status, or None if it has not ended."""
        phase, _, _, result, _, lost = self.verdict(task)
        if task in self.refused:
            return "failure"
        if phase == "ended":
            return self._status(task, result)
        if self.cancelled() or self.cancelled(task):
            return "cancelled"
        if lost:
            return "failure"
        spec = self.tasks[task]
        if spec.fail_fast and any(self._fails_the_job(other) for other in self._siblings(spec)):
            return "cancelled"
        needs = [self._outcome(need) for need in self.needs(spec)]
        if None not in needs and not spec.conditional and any(need != "success" for need in needs):
            return "skipped"
        return None

    def _fails_the_job(self, task: str) -> bool:
        return self.failed(task) and not self.tasks[task].continue_on_error

    def needs(self, spec: TaskSpec) -> list[str]:
        """Return a task's dependencies. A need resolves to all earlier tasks of that job, or else to the named task."""
        ids = list(self.tasks)
        earlier = [self.tasks[id] for id in ids[: ids.index(spec.id)]]
        jobs = {need: [task.id for task in earlier if task.job == need != spec.job] for need in spec.needs}
        return [task for need in spec.needs for task in jobs[need] or self.cells.get(need, [need])]

    def _siblings(self, spec: TaskSpec) -> list[str]:
        return [other.id for other in self.tasks.values() if other.job == spec.job]

    def _outcome(self, task: str) -> str | None:
        """Return the status that dependents see, which is None while the holder of a cancelled task cleans up."""
        status = None if self.verdict(task)[0] == "claimed" else self.status(task)
        return "success" if status == "failure" and self.tasks[task].continue_on_error else status

    def ready(self, task: str) -> bool:
        """Return whether the open attempt can be claimed."""
        spec = self.tasks[task]
        if self.status(task) is not None or self.verdict(task)[0] != "open":
            return False
        if None in [self._outcome(need) for need in self.needs(spec)]:
            return False
        if not spec.max_parallel:
            return True
        siblings = self._siblings(spec)
        earlier = siblings[: siblings.index(task)]
        return sum(self._unfinished(other) for other in earlier) < spec.max_parallel

    def _unfinished(self, task: str) -> bool:
        phase, *_, lost = self.verdict(task)
        return phase != "ended" and not lost
