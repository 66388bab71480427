"""Synthetic histories for benchmarks: runs of four jobs, submitted, claimed and completed by ten members."""

from collections.abc import Generator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from coterie_protocols.clock.event import PARENTS_MAX, Event, Header, create_signed_event
from coterie_protocols.clock.genesis_and_join import build_join_op, create_entry, create_genesis, issue_certificate
from coterie_protocols.clock.ops import Claim, Done, Op, RunId, Submit, TaskSpec
from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.sync.messages import VERSION

AUTHORS: Final = 10
RUNS_AT_ONCE: Final = 12
COMPETING_CLAIM_RATIO: Final = 0.05
"""The share of tasks that two members claim at once."""
STALE_HEADS_RATIO: Final = 0.3
"""The share of events whose author had not yet received the newest event."""
START_MS: Final = 1_790_000_000_000
TASKS: Final = (
    TaskSpec("build", "build", (), ("linux",)),
    TaskSpec("test (3.12, linux)", "test", ("build",), ("linux",), fail_fast=True),
    TaskSpec("test (3.13, linux)", "test", ("build",), ("linux",), fail_fast=True),
    TaskSpec("deploy", "deploy", ("test",), ("linux",)),
)

PendingOp = tuple[PeerId, Op]
"""The author of an event that is still to be written, and its op."""


@dataclass(frozen=True, slots=True)
class History:
    """A generated history. `entries` holds the genesis and joins; `newcomer` has not received `events`."""

    joiner: SigningKey
    entries: list[Event]
    events: list[Event]


def make_history(count: int, seed: int = 1) -> History:
    """Generate `count` events after the membership entries, parents first. The result is deterministic."""
    founder = _key(1)
    writer = _EventWriter(
        Random(seed), founder, [create_genesis(founder, "bench", bytes(16), START_MS, version=VERSION)]
    )
    joiner = writer.admit(AUTHORS + 1)
    workers = [writer.admit(number) for number in range(2, AUTHORS + 1)] + [founder]
    entries = [*writer.events]
    _write_events(writer, workers, count)
    return History(joiner, entries, writer.events[len(entries) :])


def make_founder_history(founder: SigningKey, known: Sequence[Event], count: int, start_ms: int) -> list[Event]:
    """Generate `count` events by a founder who is the only member, starting at `start_ms`."""
    writer = _EventWriter(Random(1), founder, known, start_ms)
    _write_events(writer, [founder, founder], count)
    return writer.events[len(known) :]


def continue_history(founder: SigningKey, known: Sequence[Event], count: int, seed: int = 1) -> list[Event]:
    """Generate `count` more events, none by existing members, whose daemons continue their own logs.

    The first events admit as many members as `make_history` uses.
    """
    writer = _EventWriter(Random(seed), founder, known)
    workers = [writer.admit(100 * seed + number) for number in range(AUTHORS)]
    _write_events(writer, workers, count - len(workers))
    return writer.events[len(known) :]


def _write_events(writer: "_EventWriter", workers: list[SigningKey], count: int) -> None:
    """Write the next `count` events, interleaving `RUNS_AT_ONCE` runs."""
    end = len(writer.events) + count
    runs: list[Generator[PendingOp, Event, None]] = []
    pending: list[PendingOp] = []
    while len(writer.events) < end:
        if len(runs) < RUNS_AT_ONCE:
            run = _generate_run_ops(writer.random, [key.peer_id for key in workers])
            runs.append(run)
            pending.append(next(run))
        chosen = writer.random.randrange(len(runs))
        try:
            pending[chosen] = runs[chosen].send(writer.write(*pending[chosen]))
        except StopIteration:
            del runs[chosen], pending[chosen]


def _generate_run_ops(random: Random, workers: list[PeerId]) -> Generator[PendingOp, Event, None]:
    """Yield the ops of one run in order. The caller sends back the event written for each op."""
    plan = blob_cid_from_digest(random.randbytes(32))
    submit = Submit("ci.yml", "push", plan, plan, {}, 3.0, "job", "normal", 0, TASKS)
    submitted = yield random.choice(workers), submit
    run = compute_run_id(submitted.cid, 0)
    results: dict[str, Cid] = {}
    for task in TASKS:
        consumed = {spec.id: results[spec.id] for spec in TASKS if spec.job in task.needs}
        worker, competitor = random.sample(workers, 2)
        claim = yield worker, Claim(run, task.id, 1, None, consumed)
        if random.random() < COMPETING_CLAIM_RATIO and competitor != worker:
            yield competitor, Claim(run, task.id, 1, None, consumed)
        done = yield worker, _done(random, run, task.id, claim.cid)
        results[task.id] = done.cid


def _done(random: Random, run: RunId, task: str, claim: Cid) -> Done:
    log = blob_cid_from_digest(random.randbytes(32))
    return Done(run, task, 1, claim, "success", {"version": "1.2.3"}, log, START_MS, START_MS + 4_000, "")


class _EventWriter:
    """An event writer that uses the heads each author would know as parents."""

    def __init__(self, random: Random, founder: SigningKey, known: Sequence[Event], start_ms: int = START_MS) -> None:
        self.random = random
        self.founder = founder
        self._start_ms = start_ms
        self._invite = _key(1_000)
        self._coterie = known[0].cid
        self._certificate = issue_certificate(
            founder,
            coterie=self._coterie,
            invite=self._invite.peer_id,
            roles=("submit", "work"),
            labels=(),
            expires_ms=START_MS * 2,
            uses=1_000,
        )
        self.events: list[Event] = []
        self._keys = {founder.peer_id: founder}
        self._last: dict[PeerId, Header] = {}
        self._heads: dict[Cid, Header] = {}
        for event in known:
            self._add(event)

    def admit(self, number: int) -> SigningKey:
        """Admit a new member and return its key."""
        key = _key(number)
        join = build_join_op(
            self._invite,
            self._certificate,
            joining_peer=key.peer_id,
            name=f"peer-{number}",
            labels=(),
            slots=2,
            version=VERSION,
        )
        self._keys[key.peer_id] = key
        self._add(create_entry(key, self._coterie, self.events[0].header, join, START_MS))
        return key

    def write(self, author: PeerId, op: Op) -> Event:
        """Write the author's next event."""
        prev = self._last[author]
        heads = [*self._heads.values()]
        if len(heads) > 1 and self.random.random() < STALE_HEADS_RATIO:
            heads.pop()
        parents = sorted(heads, key=lambda head: (-head.lamport, head.cid))[:PARENTS_MAX]
        event = create_signed_event(
            self._keys[author],
            coterie=self._coterie,
            seq=prev.seq + 1,
            prev=prev.cid,
            parents=tuple(parent.cid for parent in parents),
            lamport=1 + max(prev.lamport, *(parent.lamport for parent in parents)),
            time_ms=self._start_ms + 10 * len(self.events),
            ops=(op,),
        )
        self._add(event)
        return event

    def _add(self, event: Event) -> None:
        self.events.append(event)
        self._last[event.header.author] = event.header
        for parent in event.header.parents:
            self._heads.pop(parent, None)
        self._heads[event.cid] = event.header


def _key(number: int) -> SigningKey:
    return SigningKey(number.to_bytes(32, "big"))
