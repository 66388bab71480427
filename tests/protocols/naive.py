"""Computes the state of a set of events by the words of SPEC.md: whole, slow, recursive, with no caches.

Shares nothing with the product but the decoded events. `Naive.view` answers what `Run.view` answers.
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
"""(phase, attempt, the claim that stands, the result that counts, failures, lost)."""


def sha(*parts: bytes) -> bytes:
    """SHA-256 of the concatenation."""
    return hashlib.sha256(b"".join(parts)).digest()


def binary_cid(cid: str) -> bytes:
    """The 36 bytes behind the text of a CID."""
    text = cid[1:].upper()
    return base64.b32decode(text + "=" * (-len(text) % 8))


def cbor_text(text: str) -> bytes:
    """A CBOR text string of fewer than 256 bytes."""
    raw = text.encode()
    return (bytes([0x60 + len(raw)]) if len(raw) < 24 else bytes([0x78, len(raw)])) + raw


def run_name(event: Event, index: int) -> str:
    """The id of the run that op `index` of an event submits."""
    return base64.b32encode(sha(f"{event.cid}/{index}".encode())).decode().lower()[:26]


@dataclass(frozen=True)
class Said:
    """An op, and the event that has it."""

    event: Event
    op: Claim | Release | Done | Expand | Cancel


def _place(event: Event) -> tuple[int, Cid]:
    return event.header.lamport, event.cid


def _rules_in(event: Event) -> list[Rules]:
    return [op for op in event.ops if isinstance(op, Rules)]


class Naive:
    """The members and runs of a set of events."""

    def __init__(self, events: Iterable[Event]) -> None:
        self.events = {event.cid: event for event in events}
        self.past: dict[Cid, frozenset[Cid]] = {}
        for event in sorted(self.events.values(), key=lambda e: e.header.lamport):
            near = {*event.header.parents, *([event.header.prev] if event.header.prev else [])}
            self.past[event.cid] = frozenset(near.union(*(self.past[cid] for cid in near)))
        self.roles = self._roles()

    def _roles(self) -> dict[PeerId, Roles]:
        """The roles by the rules that hold: those of version 2 where an admin wrote so."""
        entries = sorted((e for e in self.events.values() if e.header.prev is None), key=_place)
        papers = [(e, op.certificate if isinstance(op := e.ops[0], Join) else None) for e in entries]
        admins = {e.header.author for e, paper in papers if paper is None or "admin" in paper.roles}
        rules = [e for e in self.events.values() if e.header.author in admins and _rules_in(e)]
        if not rules:
            return self._roles_of_first_comers()
        void = {cid for e in rules for op in _rules_in(e) for cid in op.invalidated_entries if entries[0] not in rules}
        roles: dict[PeerId, Roles] = {}
        for at, (event, paper) in enumerate(papers):
            author = event.header.author
            if paper is None:
                roles[author] = frozenset(("admin", "submit", "work", "observe"))
                continue
            before = {e.header.author for e, other in papers[:at] if other and other.invite == paper.invite}
            is_void = event.cid in void and len(before - {author}) >= paper.uses
            if "admin" in roles.get(paper.issuer, ()) and not is_void:
                roles[author] = roles.get(author, frozenset()) | frozenset(paper.roles)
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
                paper = op.certificate
                by_admin = any(peer == paper.issuer and "admin" in roles for peer, roles, _ in admitted)
                if by_admin and sum(invite == paper.invite for _, _, invite in admitted) < paper.uses:
                    admitted.append((author, frozenset(paper.roles), paper.invite))
        return {peer: roles for peer, roles, _ in admitted}

    def may(self, event: Event, role: str) -> bool:
        """Had the event's author the role?"""
        return role in self.roles.get(event.header.author, ())

    def runs(self) -> dict[str, tuple[Event, Submit]]:
        """The runs that count."""
        return {
            run_name(event, index): (event, op)
            for event in self.events.values()
            for index, op in enumerate(event.ops)
            if isinstance(op, Submit) and self.may(event, "submit")
        }

    def all_runs(self) -> dict[str, tuple[Event, Submit] | None]:
        """Every run that anybody speaks of, with its submission by whomever."""
        spoken: dict[str, tuple[Event, Submit] | None] = {
            op.run: None
            for event in self.events.values()
            for op in event.ops
            if isinstance(op, Claim | Release | Done | Expand | Cancel)
        }
        for event in self.events.values():
            for index, op in enumerate(event.ops):
                if isinstance(op, Submit):
                    spoken[run_name(event, index)] = (event, op)
        return spoken

    def digest(self) -> str:
        """The state digest (SPEC.md, section 9), with another codec."""
        entries: dict[PeerId, Cid] = {}
        for event in sorted(self.events.values(), key=lambda e: (e.header.lamport, e.cid)):
            if event.header.prev is None:
                entries.setdefault(event.header.author, event.cid)
        members = [[peer, entries[peer], sorted(roles)] for peer, roles in sorted(self.roles.items())]
        beside = [sorted(self.void()), [[name, cid] for name, cid in sorted(self.registered().items())]]
        runs = [sha(dag_cbor.encode(self.digest_of(name))) for name in sorted(self.all_runs())]
        return sha(dag_cbor.encode(members), *runs, dag_cbor.encode(beside)).hex()

    def digest_of(self, name: str) -> list[object]:
        """The part of a run that the state digest covers (SPEC.md, section 9)."""
        submitted = self.all_runs()[name]
        run = NaiveRun(self, name, *submitted) if submitted else None
        said: dict[str, list[list[Cid]]] = {}
        cancels: set[Cid] = set()
        for event in self.events.values():
            for op in event.ops:
                if isinstance(op, Cancel) and op.run == name:
                    cancels.add(event.cid)
                elif isinstance(op, Claim | Release | Done | Expand) and op.run == name:
                    lists = said.setdefault(op.task, [[], [], [], []])
                    lists[(Claim, Release, Done, Expand).index(type(op))].append(event.cid)
        tasks: dict[str, list[object]] = {}
        for task, lists in said.items():
            tasks[task] = [sorted(set(each)) for each in lists]
            if run is not None and task in run.tasks:
                tasks[task] += run.verdict(task)[:4]
        return [name, submitted[0].cid if submitted else None, tasks, sorted(cancels)]

    def registered(self) -> dict[str, Cid]:
        """The registered workflows: by name, the event that says the last word."""
        return {name: said[-1][0].cid for name, said in self.registering().items() if said and said[-1][1]}

    def registering(self) -> dict[str, list[tuple[Event, bool]]]:
        """The ops about each registered name that count, in order, and whether each registers."""
        words = sorted(
            (event.header.lamport, event.cid, index)
            for event in self.events.values()
            for index, op in enumerate(event.ops)
            if isinstance(op, Register | Unregister) and self.may(event, "submit")
        )
        counting: dict[str, list[tuple[Event, bool]]] = {}
        for _, cid, index in words:
            event = self.events[cid]
            op = event.ops[index]
            assert isinstance(op, Register | Unregister)
            before = counting.setdefault(op.name, [])
            past = [(said.header.author, stands) for said, stands in before if said.cid in {cid, *self.past[cid]}]
            is_free = not past or not past[-1][1] or past[-1][0] == event.header.author
            if is_free or self.may(event, "admin") or not self.is_under_rules(event):
                before.append((event, isinstance(op, Register)))
        return counting

    def is_under_rules(self, event: Event) -> bool:
        """Do the rules of version 2 hold for it?"""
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
        """The runs whose occasion another run has."""
        by_occasion: dict[object, list[tuple[bool, int, str]]] = {}
        for name, (event, op) in self.runs().items():
            if op.trigger_key is not None:
                run = self.run(name)
                through = all(run.status(task) is not None for task in run.tasks)
                by_occasion.setdefault(op.trigger_key, []).append((not through, event.header.lamport, name))
        return {name for rivals in by_occasion.values() for _, _, name in sorted(rivals)[1:]}

    def fate(self, name: str, task: str) -> tuple[str | None, bool]:
        """The status of a task, and whether it is ready."""
        run = self.run(name)
        status = run.status(task)
        return ("cancelled", False) if status is None and name in self.void() else (status, run.ready(task))

    def run(self, name: str) -> "NaiveRun":
        """Finds a run that counts."""
        return NaiveRun(self, name, *self.runs()[name])


def is_tick(op: Submit) -> bool:
    """Did a schedule bring it about?"""
    return op.event == "schedule"


def _named(event: Event) -> Iterator[tuple[str, str, ConcurrencyGroup, tuple[int, str] | None]]:
    """The groups that an event names: for which run, which task of it, and since when, if that is fixed."""
    for index, op in enumerate(event.ops):
        if isinstance(op, Submit):
            run = run_name(event, index)
            came = (event.header.lamport, run)
            if op.group:
                yield run, "", op.group, came
            for task in op.tasks:
                if task.group:
                    yield run, task.id, task.group, None if task.needs else came
        elif isinstance(op, Expand):
            for task in op.tasks:
                if task.group:
                    yield op.run, task.id, task.group, None


class NaiveRun:
    """A run of a set of events."""

    def __init__(self, world: Naive, name: str, event: Event, op: Submit) -> None:
        self.world, self.name, self.event, self.op = world, name, event, op
        self.refused: set[str] = set()
        self.cells: dict[str, list[str]] = {}
        self.ids = {task.id for task in op.tasks}
        self.tasks = {task.id: task for task in op.tasks}
        for task in op.tasks:
            self._unfold(task)

    def _unfold(self, place: TaskSpec) -> None:
        """Puts cells where a deferred task was, if there are any and they fit."""
        cells = {cell.id: cell for cell in self._cells(place)} if place.deferred else {}
        if not cells:
            return
        others = {id: task for id, task in self.tasks.items() if id != place.id}
        if len(cells) < len(self._cells(place)) or cells.keys() & self.ids or len(cells | others) > TASKS_MAX:
            self.refused.add(place.id)
            return
        tasks: dict[str, TaskSpec] = {}
        for id, task in self.tasks.items():
            tasks |= cells if id == place.id else {id: task}
        self.tasks = tasks
        self.cells[place.id] = list(cells)
        self.ids |= cells.keys()

    def _cells(self, place: TaskSpec) -> list[TaskSpec]:
        phase, _, claim, result, *_ = self.verdict(place.id)
        if phase != "ended" or self._status(place.id, result) != "success":
            return []
        author = self.world.events[result].header.author if result else None
        said = [
            (said.event.cid, said.op.tasks)
            for said in self.said(Expand, place.id)
            if isinstance(said.op, Expand) and said.op.claim == claim and said.event.header.author == author
        ]
        tasks = min(said)[1] if said else ()
        same = {"job": place.job, "needs": place.needs, "deferred": False}
        return [replace(cell, conditional=cell.conditional or place.conditional, **same) for cell in tasks]

    def said(self, kind: type[Claim] | type[Release] | type[Done] | type[Expand], task: str) -> list[Said]:
        """Lists the ops of one kind about a task; where one event has several, the last counts."""
        last: dict[Cid, Said] = {}
        for event in self.world.events.values():
            for op in event.ops:
                if isinstance(op, kind) and op.run == self.name and op.task == task:
                    last[event.cid] = Said(event, op)
        return list(last.values())

    def order(self, task: str, attempt: int, peer: PeerId) -> tuple[int, bytes]:
        """The nearest is the least."""
        head = sha(*sorted(binary_cid(parent) for parent in self.event.header.parents))
        task_hash = sha(b"\xa2", cbor_text("run"), cbor_text(self.name), cbor_text("task"), cbor_text(task))
        both = sha(head, task_hash, attempt.to_bytes(4, "big") if attempt > 1 else b"")
        apart = sum(bin(a ^ b).count("1") for a, b in zip(both, sha(peer.encode()), strict=True))
        return apart, sha(both, peer.encode())

    def valid_claims(self, task: str, attempt: int) -> list[Said]:
        """Claims by workers that follow a valid claim of the attempt before, and knew no valid rival."""
        if attempt == 0:
            return []
        before = {said.event.cid for said in self.valid_claims(task, attempt - 1)}
        valid: list[Said] = []
        claims = [said for said in self.said(Claim, task) if said.op.attempt == attempt]
        for said in sorted(claims, key=lambda each: each.event.header.lamport):
            assert isinstance(said.op, Claim)
            follows = attempt == 1 or said.op.supersedes in before
            knew = any(other.event.cid in self.world.past[said.event.cid] for other in valid)
            if follows and not knew and self.world.may(said.event, "work"):
                valid.append(said)
        return valid

    def verdict(self, task: str, attempt: int = 1, failures: int = 0, last: Cid | None = None) -> Verdict:
        """The state of a task from `attempt` on: open, claimed, or with a result."""
        claims = self.valid_claims(task, attempt)
        if not claims:
            return "open", attempt, last, None, failures, False
        authors = {said.event.cid: said.event.header.author for said in claims}

        def rank(cid: Cid) -> tuple[int, bytes]:
            return self.order(task, attempt, authors[cid])

        holder = min(authors, key=rank)
        results = [
            (rank(said.op.claim), said.event.cid, said.op)
            for said in self.said(Done, task)
            if isinstance(said.op, Done)
            and said.op.attempt == attempt
            and authors.get(said.op.claim) == said.event.header.author
        ]
        if results:
            _, cid, result = min(results, key=lambda each: each[:2])
            if result.status != "failure" or failures >= self.op.retries:
                return "ended", attempt, result.claim, cid, failures, False
            return self.verdict(task, attempt + 1, failures + 1, holder)
        given_up = any(
            isinstance(said.op, Release) and said.op.claim == holder and said.event.header.author == authors[holder]
            for said in self.said(Release, task)
        )
        if given_up and attempt - failures >= GIVE_UP_AFTER:
            return "open", attempt + 1, holder, None, failures, True
        if given_up or self.valid_claims(task, attempt + 1):
            return self.verdict(task, attempt + 1, failures, holder)
        return "claimed", attempt, holder, None, failures, False

    def cancelled(self, task: str = "") -> bool:
        """Did somebody who may want it stopped: the run, or that task alone?"""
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
            words = self.world.registering().get(self.op.trigger_key.workflow, [])
            earlier = [word for word, stands in words if stands and word.header.lamport < self.event.header.lamport]
            owners |= {word.header.author for word in earlier[-1:]}
        return event.header.author in owners or self.world.may(event, "admin")

    def _is_demanded(self, event: Event, cancel: Cancel) -> bool:
        """Did the author know of another one in a group, or start the next run of a schedule beside it?"""
        begun = {
            op.trigger_key.workflow for op in event.ops if isinstance(op, Submit) and is_tick(op) and op.trigger_key
        }
        if is_tick(self.op) and self.op.trigger_key and self.op.trigger_key.workflow in begun:
            return True
        past = [self.world.events[cid] for cid in self.world.past[event.cid]]
        named = [each for other in {e.cid: e for e in [*past, self.event]}.values() for each in _named(other)]
        mine = {group.name for run, task, group, _ in named if (run, task) == (self.name, cancel.task)}
        place = (self.event.header.lamport, self.name)
        return any(
            group.name in mine
            and (run != self.name or (task != cancel.task and task != "" and cancel.task != ""))
            and (group.cancel_in_progress or cancel.waiting)
            and (came is None or came >= place)
            for other in past
            for run, task, group, came in _named(other)
        )

    def _began(self, task: str) -> bool:
        phase, *_, failures, _ = self.verdict(task)
        return phase != "open" or failures > 0

    def failed(self, task: str) -> bool:
        """Did a task fail by its own records?"""
        phase, _, _, result, _, lost = self.verdict(task)
        return lost or (phase == "ended" and self._status(task, result) == "failure")

    def _status(self, task: str, result: Cid | None) -> str:
        return next(
            said.op.status for said in self.said(Done, task) if said.event.cid == result and isinstance(said.op, Done)
        )

    def status(self, task: str) -> str | None:
        """The status with which the task ended, None while it did not."""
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
        """The tasks that it waits for: all earlier ones of a job that it names, else the one task."""
        ids = list(self.tasks)
        earlier = [self.tasks[id] for id in ids[: ids.index(spec.id)]]
        jobs = {need: [task.id for task in earlier if task.job == need != spec.job] for need in spec.needs}
        return [task for need in spec.needs for task in jobs[need] or self.cells.get(need, [need])]

    def _siblings(self, spec: TaskSpec) -> list[str]:
        return [other.id for other in self.tasks.values() if other.job == spec.job]

    def _outcome(self, task: str) -> str | None:
        """The status that its dependents see; nothing yet while the holder of a cancelled task cleans up."""
        status = None if self.verdict(task)[0] == "claimed" else self.status(task)
        return "success" if status == "failure" and self.tasks[task].continue_on_error else status

    def ready(self, task: str) -> bool:
        """May the open attempt be claimed?"""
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
