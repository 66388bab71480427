"""Tracks the registered workflows. For each name, the newest effective op wins.

A name belongs to the member that registered it. From version 2 of the rules on, only that member or an admin may
replace the workflow; other members must wait until the name is unregistered. A shared workflow has no owner, so any
member with the `submit` role may replace it. An owned workflow takes precedence over a shared workflow with the same
name.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Register, Unregister
from coterie_protocols.encoding import Cid, Value
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority

OpOrder = tuple[int, Cid, int]
"""(Lamport time, event, op index). The greatest value is the newest."""
_RegistrationOp = tuple[Header, Register | Unregister]


@dataclass(frozen=True, slots=True)
class Registration:
    """A registered workflow, and the event that registered it. Its author owns the runs."""

    header: Header
    op: Register

    @property
    def listening_since_ms(self) -> int:
        """The time from which the activities of other runs trigger the workflow."""
        return min(self.op.listening_since_ms or self.header.time_ms, self.header.time_ms)


class RegistrationIndex:
    """All `register` and `unregister` ops, evaluated against the authority passed to each call."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._owned: dict[str, dict[OpOrder, _RegistrationOp]] = {}
        self._shared: dict[str, dict[PeerId, tuple[OpOrder, _RegistrationOp]]] = {}
        self._ancestry_cache: dict[tuple[Cid, Cid], bool] = {}
        self._effective: dict[str, list[_RegistrationOp]] = {}
        self._current: dict[str, Registration] = {}
        self._cached_for: Authority | None = None

    def rebind(self, clock: Clock) -> None:
        """Use `clock`, which has taken over the contents of the previous one."""
        self._clock = clock

    def add(self, header: Header, index: int, op: Register | Unregister, authority: Authority) -> None:
        """Record op `index` of an event."""
        self._cached_for = None
        order = header.lamport, header.cid, index
        if not op.shared:
            self._owned.setdefault(op.name, {})[order] = header, op
            return
        by_author = self._shared.setdefault(op.name, {})
        is_authorized = authority.had_role(header, "submit")
        if header.author not in by_author or (is_authorized and by_author[header.author][0] < order):
            by_author[header.author] = order, (header, op)

    def get_shared_events(self) -> set[Cid]:
        """Return the events that contain each author's newest op for each shared workflow."""
        return {header.cid for by_author in self._shared.values() for _, (header, _) in by_author.values()}

    def clear_cache(self) -> None:
        """Discard the cached causal order, which changes when events are pruned or arrive late."""
        self._ancestry_cache.clear()
        self._cached_for = None

    def get_current(self, authority: Authority) -> Mapping[str, Registration]:
        """Return the registered workflows by name."""
        if self._cached_for is authority:
            return self._current
        self._current = {}
        for name, ops_by_order in sorted(self._owned.items()):
            ops = self._effective[name] = self._select_effective(
                [ops_by_order[order] for order in sorted(ops_by_order)], authority
            )
            if ops and isinstance(op := ops[-1][1], Register):
                self._current[name] = Registration(ops[-1][0], op)
        self._current = dict(sorted({**self._resolve_shared(authority), **self._current}.items()))
        self._cached_for = authority
        return self._current

    def _resolve_shared(self, authority: Authority) -> dict[str, Registration]:
        """Return the shared workflows by name."""
        workflows: dict[str, Registration] = {}
        for name, by_author in self._shared.items():
            effective = [entry for entry in by_author.values() if authority.had_role(entry[1][0], "submit")]
            if effective:
                header, op = max(effective, key=lambda entry: entry[0])[1]
                if isinstance(op, Register):
                    workflows[name] = Registration(header, op)
        return workflows

    def get_registrar(self, name: str, lamport: int, authority: Authority) -> PeerId | None:
        """Return the member that last registered a workflow before a Lamport time."""
        header = self.find_last_register(name, lamport, authority)
        return None if header is None else header.author

    def find_last_register(self, name: str, lamport: int, authority: Authority) -> Header | None:
        self.get_current(authority)
        ops = reversed(self._effective.get(name, []))
        return next((header for header, op in ops if header.lamport < lamport and isinstance(op, Register)), None)

    def get_last_registered_ms(self, name: str, authority: Authority) -> int:
        """Return when a workflow that is not shared was last registered, even if it has been removed since, or 0."""
        self.get_current(authority)
        ops = reversed(self._effective.get(name, []))
        return next((header.time_ms for header, op in ops if isinstance(op, Register)), 0)

    def _select_effective(self, ops: list[_RegistrationOp], authority: Authority) -> list[_RegistrationOp]:
        """Return the effective ops among the ops for one name, which must be sorted oldest first."""
        effective: list[_RegistrationOp] = []
        owners: set[PeerId] = set()
        for header, op in ops:
            if not authority.had_role(header, "submit"):
                continue
            is_unrestricted = not authority.uses_current_rules(header) or authority.had_role(header, "admin")
            if is_unrestricted or owners <= {header.author} or self._is_free(header, effective):
                effective.append((header, op))
                owners |= {header.author} if isinstance(op, Register) else set()
        return effective

    def _is_free(self, header: Header, earlier: list[_RegistrationOp]) -> bool:
        """Return whether, in the event's causal past, the name was unregistered or belonged to the event's author.

        `earlier` contains the effective ops so far.
        """
        ancestors = (entry for entry in reversed(earlier) if self._knows(header, entry[0]))
        last, op = next(ancestors, (header, None))
        return last.author == header.author or isinstance(op, Unregister)

    def _knows(self, header: Header, other: Header) -> bool:
        key = other.cid, header.cid
        if key not in self._ancestry_cache:
            self._ancestry_cache[key] = other.cid == header.cid or self._clock.precedes(other, header)
        return self._ancestry_cache[key]

    def build_digest_value(self, authority: Authority) -> Value:
        """Return the input to the state digest: the name and event of each registered workflow that is not shared."""
        return [
            [name, registration.header.cid]
            for name, registration in self.get_current(authority).items()
            if not registration.op.shared
        ]
