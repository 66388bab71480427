"""Builders for ops, and for events with arbitrary causal histories."""

from collections.abc import Mapping, Sequence
from functools import lru_cache

from coterie_protocols.clock.event import DOMAIN, Event, create_signed_event, decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import build_join_op, create_genesis, issue_certificate
from coterie_protocols.clock.ops import (
    Cancel,
    Certificate,
    Claim,
    ConcurrencyGroup,
    Done,
    ExecutionGuarantee,
    Expand,
    Genesis,
    Join,
    Op,
    Placement,
    Register,
    Release,
    Remove,
    Role,
    RunId,
    SetRoles,
    Status,
    Submit,
    TaskSpec,
    TriggerKey,
    get_entry_prefix,
)
from coterie_protocols.encoding import Cid, Value, blob_cid_from_digest, encode, encode_link
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.sync.messages import VERSION

PLAN = blob_cid_from_digest(bytes(32))
NEVER_MS = 2**50
TAIL = b"\x69signature\x58\x40"


@lru_cache(maxsize=256)
def key(number: int) -> SigningKey:
    """Return a deterministic peer key."""
    return SigningKey(number.to_bytes(32, "big"))


def spec(
    id: str,
    *needs: str,
    job: str = "",
    labels: Sequence[str] = (),
    conditional: bool = False,
    continue_on_error: bool = False,
    fail_fast: bool = False,
    max_parallel: int = 0,
    deferred: bool = False,
    group: ConcurrencyGroup | None = None,
) -> TaskSpec:
    """Build a task spec. The job name defaults to the task ID."""
    return TaskSpec(
        id,
        job or id,
        needs,
        tuple(labels),
        conditional,
        continue_on_error,
        fail_fast,
        max_parallel,
        deferred,
        group,
    )


def submit(
    *tasks: TaskSpec,
    priority: float = 3.0,
    retries: int = 0,
    care: ExecutionGuarantee = "normal",
    placement: Placement = "job",
    workflow: str = "ci.yml",
    group: ConcurrencyGroup | None = None,
    occasion: TriggerKey | None = None,
) -> Submit:
    """Build a Submit op, by default with a single task `t`."""
    return Submit(
        workflow=workflow,
        event="push",
        plan=PLAN,
        source=None,
        inputs={},
        priority=priority,
        placement=placement,
        guarantee=care,
        retries=retries,
        tasks=tasks or (spec("t"),),
        group=group,
        trigger_key=occasion,
    )


def run_of(event: Event, index: int = 0) -> RunId:
    """Return the ID of the run that an event submitted."""
    return compute_run_id(event.cid, index)


def claim(run: RunId, task: str = "t", attempt: int = 1, supersedes: Event | None = None) -> Claim:
    """Build a Claim op that consumes no results."""
    return Claim(run, task, attempt, None if supersedes is None else supersedes.cid, {})


def done(run: RunId, claim: Event, status: Status = "success", *, task: str = "t", attempt: int = 1) -> Done:
    """Build a Done op for an attempt."""
    return Done(run, task, attempt, claim.cid, status, {"made": status}, None, 1, 2, "")


def expand(run: RunId, claim: Event, *tasks: TaskSpec, task: str = "t", attempt: int = 1) -> Expand:
    """Build an Expand op with the matrix jobs of a deferred task."""
    return Expand(run, task, attempt, claim.cid, tasks)


def register(name: str, *schedules: tuple[str, str]) -> Register:
    """Build a Register op for a workflow with a push trigger and the given schedules."""
    return Register(name, PLAN, None, ("push",), schedules)


def release(run: RunId, claim: Event, *, task: str = "t", attempt: int = 1) -> Release:
    """Build a Release op for a claim."""
    return Release(run, task, attempt, claim.cid, "why not")


def cancel(run: RunId, task: str = "") -> Cancel:
    """Build a Cancel op for a run or one of its tasks."""
    return Cancel(run, "enough", task)


def _make_legacy_genesis(founder: SigningKey, version: int) -> Event:
    """Build a genesis event without the `rules` op."""
    ops = (Genesis("home", bytes(16), version=version),)
    return create_signed_event(founder, coterie=None, seq=1, prev=None, parents=(), lamport=1, time_ms=0, ops=ops)


class EventBuilder:
    """A builder for the events of one coterie, stored in causal order. Authors are identified by their key numbers."""

    def __init__(
        self, founder: int = 1, *, rules: bool = True, recovery: int | None = None, version: int = VERSION
    ) -> None:
        """Create a coterie. With `rules=False`, use the genesis format of the first release."""
        recovery_id = None if recovery is None else key(recovery).peer_id
        genesis = create_genesis(key(founder), "home", bytes(16), 0, recovery_id, version)
        self.version = version
        """The protocol version in the next entries."""
        self.genesis = genesis if rules else _make_legacy_genesis(key(founder), version)
        self.events = [self.genesis]
        self.last: dict[PeerId, Event] = {key(founder).peer_id: self.genesis}
        self.entries: dict[int, Event] = {founder: self.genesis}

    @property
    def coterie(self) -> Cid:
        """The coterie's ID."""
        return self.genesis.cid

    def heads(self) -> list[Event]:
        """Return the eight newest events that have no children."""
        parent_cids = {cid for event in self.events for cid in event.header.parents}
        return [event for event in reversed(self.events) if event.cid not in parent_cids][:8]

    def write(
        self,
        author: int,
        *ops: Op,
        parents: Sequence[Event] | None = None,
        prev: Event | None = None,
        time_ms: int = 1_000,
    ) -> Event:
        """Write the author's next event. By default it follows all heads and the author's last event."""
        signer = key(author)
        prev = prev or self.last.get(signer.peer_id)
        parent_cids = list(dict.fromkeys(event.cid for event in (self.heads() if parents is None else parents)))
        past = [*(self.heads() if parents is None else parents), *([prev] if prev else [])]
        event = create_signed_event(
            signer,
            coterie=self.coterie,
            seq=prev.header.seq + 1 if prev else 1,
            prev=prev.cid if prev else None,
            parents=tuple(parent_cids),
            lamport=1 + max(ancestor.header.lamport for ancestor in past),
            time_ms=time_ms,
            ops=ops,
        )
        self.events.append(event)
        self.last[signer.peer_id] = event
        return event

    def certificate(
        self,
        invite: int,
        roles: tuple[Role, ...] = ("submit", "work"),
        *,
        issuer: int = 1,
        uses: int = 1,
        expires_ms: int = NEVER_MS,
        labels: tuple[str, ...] = (),
        coterie: Cid | None = None,
    ) -> Certificate:
        """Issue a certificate for the invitation key numbered `invite`."""
        return issue_certificate(
            key(issuer),
            coterie=coterie or self.coterie,
            invite=key(invite).peer_id,
            roles=roles,
            labels=labels,
            expires_ms=expires_ms,
            uses=uses,
        )

    def join_with(
        self,
        joiner: int,
        certificate: Certificate,
        invite: int,
        *,
        parents: Sequence[Event] | None = None,
        time_ms: int = 1_000,
        slots: int = 2,
        labels: tuple[str, ...] = (),
    ) -> Event:
        """Write a joining peer's first event. The default parent is the genesis event."""
        op: Join = build_join_op(
            key(invite),
            certificate,
            joining_peer=key(joiner).peer_id,
            name=f"peer {joiner}",
            labels=labels,
            slots=slots,
            version=self.version,
        )
        self.last.pop(key(joiner).peer_id, None)
        event = self.write(joiner, op, parents=[self.genesis] if parents is None else parents, time_ms=time_ms)
        self.entries[joiner] = event
        return event

    def join(
        self,
        joiner: int,
        *roles: Role,
        issuer: int = 1,
        parents: Sequence[Event] | None = None,
        slots: int = 2,
        labels: tuple[str, ...] = (),
    ) -> Event:
        """Join a peer with its own invitation, issued by the founder by default."""
        invite = 1_000 + joiner
        certificate = self.certificate(invite, roles or ("submit", "work"), issuer=issuer)
        parent_events = [self.entries[issuer]] if parents is None else parents
        return self.join_with(joiner, certificate, invite, parents=parent_events, slots=slots, labels=labels)

    def remove(
        self,
        author: int,
        member: int,
        last: Event | None = None,
        *,
        keep: Sequence[int] = (),
        parents: Sequence[Event] | None = None,
        prev: Event | None = None,
    ) -> Event:
        """Remove a member. Its events up to `last` (by default, all of them) remain valid."""
        last = last or self.last[key(member).peer_id]
        parent_events = self.heads()[:7] if parents is None else parents
        op = Remove(key(member).peer_id, last.header.seq, last.cid, "why not", self.get_entry_prefixes(keep))
        return self.write(author, op, parents=[last, *parent_events], prev=prev)

    def set_roles(
        self,
        author: int,
        member: int,
        *roles: Role,
        last: Event | None = None,
        after: Sequence[Event] = (),
        keep: Sequence[int] = (),
        parents: Sequence[Event] | None = None,
    ) -> Event:
        """Change a member's roles, effective from its next event."""
        last = last or self.last[key(member).peer_id]
        parent_events = self.heads()[:7] if parents is None else parents
        earlier = tuple(event.cid for event in after)
        op = SetRoles(key(member).peer_id, roles, last.header.seq, last.cid, earlier, self.get_entry_prefixes(keep))
        return self.write(author, op, parents=[last, *parent_events])

    def get_entry_prefixes(self, members: Sequence[int]) -> frozenset[bytes]:
        """Return the entry prefixes of the given members."""
        return frozenset(get_entry_prefix(self.entries[member].cid) for member in members)


def body_of(event: Event) -> dict[str, Value]:
    """Return an event's map without the signature, for tests to corrupt."""
    header = event.header
    decoded = raw_body(event)
    assert decoded["seq"] == header.seq
    return decoded


def raw_body(event: Event) -> dict[str, Value]:
    """Decode the signed part of an event."""
    import libipld

    value: dict[str, Value] = libipld.decode_dag_cbor(bytes((event.data[0] - 1,)) + event.data[1 : -len(TAIL) - 64])
    return value


def seal(signer: SigningKey, body: Mapping[str, Value], *, domain: bytes = DOMAIN) -> bytes:
    """Sign a map without validating it and return the encoded event."""
    return seal_bytes(signer, encode(body), domain=domain)


def seal_bytes(signer: SigningKey, signed: bytes, *, domain: bytes = DOMAIN) -> bytes:
    """Sign raw bytes without validating them and return the encoded event."""
    return bytes(((signed[0] + 1) % 256,)) + signed[1:] + TAIL + signer.sign(domain + signed)


def write_unknown(pen: EventBuilder, author: int, ops: Sequence[Value]) -> Event:
    """Write an event with arbitrary op maps that follows all heads."""
    model = pen.write(author)
    data = seal(key(author), {**raw_body(model), "ops": list(ops)})
    event = decode_event_untrusted(data)
    pen.events[-1] = event
    pen.last[key(author).peer_id] = event
    return event


def links(events: Sequence[Event]) -> list[Value]:
    """Encode the CIDs of the events as links."""
    return [encode_link(event.cid) for event in events]
