"""Tracks the registered workflows. For each name, the newest effective op wins.

A name belongs to the member that registered it. From version 2 of the rules on, only an admin may replace it; other
members must wait until it is unregistered. A shared workflow has no owner, so any member with the `submit` role may
replace it. An owned workflow takes precedence over a shared one with the same name.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Register, Unregister
from coterie_protocols.encoding import Cid, Value
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority

Newness = tuple[int, Cid, int]
"""(Lamport time, event, op index). The greatest value is the newest."""
_Word = tuple[Header, Register | Unregister]


@dataclass(frozen=True, slots=True)
class Registration:
    """A registered workflow, and the event that registered it. Its author owns the runs."""

    header: Header
    op: Register


class Registrations:
    """All `register` and `unregister` ops, evaluated against the authority passed to each call."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._said: dict[str, dict[Newness, _Word]] = {}
        self._shared: dict[str, dict[PeerId, tuple[Newness, _Word]]] = {}
        self._known: dict[tuple[Cid, Cid], bool] = {}
        self._counting: dict[str, list[_Word]] = {}
        self._current: dict[str, Registration] = {}
        self._judged_by: Authority | None = None

    def take(self, header: Header, index: int, op: Register | Unregister, authority: Authority) -> None:
        """Record op `index` of an event."""
        self._judged_by = None
        order = header.lamport, header.cid, index
        if not op.shared:
            self._said.setdefault(op.name, {})[order] = header, op
            return
        by_author = self._shared.setdefault(op.name, {})
        is_authorized = authority.allows(header, "submit")
        if header.author not in by_author or (is_authorized and by_author[header.author][0] < order):
            by_author[header.author] = order, (header, op)

    def shared_events(self) -> set[Cid]:
        """Return the events that contain each author's newest op for each shared workflow."""
        return {header.cid for by_author in self._shared.values() for _, (header, _) in by_author.values()}

    def judge_again(self) -> None:
        """Discard the cached causal order, which changes when events are pruned or arrive late."""
        self._known.clear()
        self._judged_by = None

    def current(self, authority: Authority) -> Mapping[str, Registration]:
        """Return the registered workflows by name."""
        if self._judged_by is authority:
            return self._current
        self._current = {}
        for name, ops_by_order in sorted(self._said.items()):
            ops = self._counting[name] = self._judge([ops_by_order[order] for order in sorted(ops_by_order)], authority)
            if ops and isinstance(op := ops[-1][1], Register):
                self._current[name] = Registration(ops[-1][0], op)
        self._current = dict(sorted({**self._shared_by(authority), **self._current}.items()))
        self._judged_by = authority
        return self._current

    def _shared_by(self, authority: Authority) -> dict[str, Registration]:
        """Return the shared workflows by name."""
        workflows: dict[str, Registration] = {}
        for name, by_author in self._shared.items():
            effective = [entry for entry in by_author.values() if authority.allows(entry[1][0], "submit")]
            if effective:
                header, op = max(effective, key=lambda entry: entry[0])[1]
                if isinstance(op, Register):
                    workflows[name] = Registration(header, op)
        return workflows

    def registrar(self, name: str, lamport: int, authority: Authority) -> PeerId | None:
        """Return the member that last registered a workflow before a Lamport time."""
        self.current(authority)
        ops = reversed(self._counting.get(name, []))
        return next(
            (header.author for header, op in ops if header.lamport < lamport and isinstance(op, Register)), None
        )

    def _judge(self, ops: list[_Word], authority: Authority) -> list[_Word]:
        """Return the effective ops among the ops for one name, which must be sorted oldest first."""
        effective: list[_Word] = []
        owners: set[PeerId] = set()
        for header, op in ops:
            if not authority.allows(header, "submit"):
                continue
            is_unrestricted = not authority.under_rules(header) or authority.allows(header, "admin")
            if is_unrestricted or owners <= {header.author} or self._is_free(header, effective):
                effective.append((header, op))
                owners |= {header.author} if isinstance(op, Register) else set()
        return effective

    def _is_free(self, header: Header, earlier: list[_Word]) -> bool:
        """Return whether, in the event's causal past, the name was unregistered or belonged to the event's author.

        `earlier` contains the effective ops so far.
        """
        ancestors = (entry for entry in reversed(earlier) if self._knows(header, entry[0]))
        last, op = next(ancestors, (header, None))
        return last.author == header.author or isinstance(op, Unregister)

    def _knows(self, header: Header, other: Header) -> bool:
        key = other.cid, header.cid
        if key not in self._known:
            self._known[key] = other.cid == header.cid or self._clock.precedes(other, header)
        return self._known[key]

    def digest_value(self, authority: Authority) -> Value:
        """Return the input to the state digest: the name and event of each registered workflow that is not shared."""
        return [
            [name, registration.header.cid]
            for name, registration in self.current(authority).items()
            if not registration.op.shared
        ]
