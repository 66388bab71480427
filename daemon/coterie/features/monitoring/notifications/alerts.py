"""Decides when to notify about an incident, and about its end. Each gets one message.

A note for each affected subject names the problem that was sent, so that another member can take over.
Notes need no quorum, so each side of a partition may send its own message.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, Literal

from coterie.cluster.incidents import Incident
from coterie.formats.findings import group_findings, identify_cause
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import matches_pattern
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

CHECK_INTERVAL_S: Final = 15.0
GAP_S_MAX: Final = 4 * CHECK_INTERVAL_S
"""After a longer gap between two checks, this machine was asleep, and does not know how long anything has lasted."""
PERSIST_S_MIN: Final = 120.0
"""How long a repository's problem must last. Most end within a few polls, or when another member takes over."""
SERVER_S_MIN: Final = 300.0
QUORUM_S_MIN: Final = 60.0
RECOVERY_S_MIN: Final = 30.0
REPOSITORY_PREFIX: Final = "alert/"
MACHINE_PREFIX: Final = "incident/"
"""These start the keys of the notes. Older releases delete the notes with the first prefix that they do not expect."""

Alerts = Mapping[tuple[str, str], str]
"""Problems by repository and subject."""


@dataclass(frozen=True, slots=True)
class Alert:
    """A message, and the `notes` to write once it has been sent."""

    kind: Literal["repositories", "machines", "recovered"]
    title: str
    lines: Sequence[str]
    notes: Mapping[str, str]
    delay_s: float = 0.0


@dataclass(slots=True)
class AlertTracker:
    """The alerts for one target. If there are `repositories`, only those that match one of these patterns count."""

    find: Callable[[], Alerts]
    repositories: Iterable[str] = ()
    find_incidents: Callable[[], Iterable[Incident]] = tuple
    is_server: Callable[[PeerId], bool] = lambda _: True
    _checked_at: float = -inf
    _current: list[Alert] = field(default_factory=list[Alert])
    _present_since: dict[str, float] = field(default_factory=dict[str, float])
    _absent_since: dict[str, float] = field(default_factory=dict[str, float])

    def check(self, sent: Mapping[str, str], now: float) -> None:
        """Observe the problems. Every member with the target does this, so that a takeover delays no message."""
        if now - self._checked_at > GAP_S_MAX:
            self._present_since.clear()
            self._absent_since.clear()
        self._checked_at = now
        self._current = [*map(_describe_incident, self.find_incidents()), *self._group_repositories()]
        present = {key for alert in self._current for key in alert.notes}
        absent = {key for key in sent if key.startswith((REPOSITORY_PREFIX, MACHINE_PREFIX))} - present
        self._present_since = {key: self._present_since.get(key, now) for key in present}
        self._absent_since = {key: self._absent_since.get(key, now) for key in absent}

    def list_due(self, sent: Mapping[str, str]) -> list[Alert]:
        """Return the messages that are due according to the last check."""
        unsent = (alert for alert in self._current if sent.keys().isdisjoint(alert.notes))
        return [*filter(self._has_lasted, unsent), *self._find_recoveries(sent)]

    def extend_sent(self, sent: Mapping[str, str]) -> dict[str, str]:
        """Return the notes for the subjects that an incident has reached since its message."""
        notes: dict[str, str] = {}
        for alert in self._current:
            if title := next((sent[key] for key in alert.notes if key in sent), ""):
                notes |= {key: title for key in alert.notes if key not in sent}
        return notes

    def _has_lasted(self, alert: Alert) -> bool:
        return self._checked_at - min(self._present_since[key] for key in alert.notes) >= alert.delay_s

    def _group_repositories(self) -> Iterator[Alert]:
        causes: dict[str, dict[str, tuple[str, str]]] = {}
        for (name, subject), problem in self.find().items():
            if not self.repositories or any(matches_pattern(pattern, name) for pattern in self.repositories):
                key = REPOSITORY_PREFIX + hashlib.sha256(repr((name, subject)).encode()).hexdigest()[:16]
                causes.setdefault(identify_cause(name, problem), {})[key] = name, problem
        for findings in causes.values():
            [line] = group_findings(findings.values())
            notes = dict.fromkeys(findings, line[:NOTE_CHARS_MAX])
            # A notification truncates long lines, and the remedy comes last.
            lines = (*line.split("; "), "see: coterie repository list")
            yield Alert("repositories", "A repository needs attention", lines, notes, PERSIST_S_MIN)

    def _find_recoveries(self, sent: Mapping[str, str]) -> Iterator[Alert]:
        for problem in sorted({sent[key] for key in self._absent_since if key in sent}):
            keys = [key for key in sent if sent[key] == problem]
            if self._checked_at - max(self._absent_since.get(key, inf) for key in keys) >= RECOVERY_S_MIN:
                yield self._describe_recovery(problem, keys)

    def _describe_recovery(self, problem: str, keys: Sequence[str]) -> Alert:
        notes = dict.fromkeys(keys, "")
        if keys[0].startswith(REPOSITORY_PREFIX):
            names, separator, _ = problem.partition(": ")  # an older release records no names
            line = f"the problem of {names if separator else 'the repositories'} has ended"
            return Alert("recovered", "Resolved: a repository needed attention", (line,), notes)
        machine = PeerId(keys[0].removeprefix(MACHINE_PREFIX))
        if not machine:
            line = "the voters have a quorum again"
        elif self.is_server(machine):
            line = "the server is working again"
        else:
            line = "that machine is no longer a server of this coterie"
        return Alert("recovered", f"Resolved: {problem}", (line,), notes)


def _describe_incident(incident: Incident) -> Alert:
    notes = {MACHINE_PREFIX + (incident.machine or ""): incident.title[:NOTE_CHARS_MAX]}
    delay_s = QUORUM_S_MIN if incident.kind == "quorum" else SERVER_S_MIN
    return Alert("machines", incident.title, (incident.consequence, incident.remedy), notes, delay_s)
