"""Why workflows did not start for a recent commit. A poll collects the reasons, and publishes them after its runs.

The clock never forgets a note's key, so each poller reuses a fixed number of slots. No poller writes to the slots of
another, so one that is behind cannot overwrite what it has not seen. See SPEC.md section 7.7.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from math import inf
from typing import Final

from pydantic import TypeAdapter

from coterie.cluster.repository_records import read_notes
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.repositories.cursors import PULL_PREFIX, CursorSnapshot, CursorStore, State, group_by_subject
from coterie.node.interface import Node
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX, build_topic
from coterie_protocols.workflow.events.trigger_filters import DEFAULT_TYPES, get_string_at

REASONS: Final = "reasons"
"""The subject of the topic."""
RECORDS_MAX: Final = 20
HELD_RECORDS_MAX: Final = 10
"""The records of waiting pull requests that newer records do not replace."""
RECORD_CHARS_MAX: Final = 4096
REASON_CHARS_MAX: Final = 200
ANY: Final = ""
"""In place of a workflow's path, if the reason is not specific to one."""
STAYS_ON_FORGE: Final = "it stays on the forge, or is not selected; see: coterie repository migrate"
PUSHED_BY_JOB: Final = "a job pushed the commit with its token, which starts no workflows"
_NO_WORKFLOWS: Final = "the commit has no workflow for this event"
_OMITTED: Final = "more workflows did not start than can be listed"
_FUTURE_MS_MAX: Final = 86_400_000
"""A record from a machine with a wrong date would otherwise stay the newest."""


@dataclass(frozen=True, slots=True)
class ReasonRecord:
    """The reasons for one commit of a ref or pull request, by workflow.

    `position` is that of the subject's transition, or 0. A held record applies only until the next transition.
    `before` is the ref's previous commit.
    """

    subject: str
    commit: str
    before: str
    position: int
    time_ms: int
    is_held: bool
    reasons: tuple[tuple[str, str], ...]


_RECORD: Final = TypeAdapter(ReasonRecord)


@dataclass(slots=True)
class _Decisions:
    started: set[str] = field(default_factory=set[str])
    reasons: dict[str, str] = field(default_factory=dict[str, str])
    untriggered: dict[str, str] = field(default_factory=dict[str, str])
    """The workflows for other events. They are worth a record only if nothing has started."""
    is_held: bool = False
    is_new_commit: bool = False

    def list_reasons(self) -> tuple[tuple[str, str], ...]:
        reasons = self.reasons if self.started else (self.untriggered | self.reasons or {ANY: _NO_WORKFLOWS})
        return tuple(sorted((path, _shorten(text)) for path, text in reasons.items() if path not in self.started))


@dataclass(slots=True)
class ReasonCollector:
    """The decisions of one poll, by subject and commit."""

    _decisions: dict[tuple[str, str], _Decisions] = field(default_factory=dict[tuple[str, str], _Decisions])
    _states: dict[str, State] = field(default_factory=dict[str, State])

    def _get(self, event: RepositoryEvent) -> _Decisions:
        if not event.pull_request:
            subject, commit, is_new_commit = event.ref, event.commit, event.name == "push"
        else:
            subject = f"{PULL_PREFIX}{event.pull_request}"
            commit = get_string_at(event.payload, "pull_request", "head", "sha")
            is_new_commit = event.payload.get("action") in DEFAULT_TYPES["pull_request"]
        if not is_new_commit and not event.pull_request and event.name not in ("create", "merge_group"):
            return _Decisions()
        decisions = self._decisions.setdefault((subject, commit), _Decisions())
        decisions.is_new_commit |= is_new_commit
        return decisions

    def begin(self, event: RepositoryEvent) -> None:
        """Note an event, even if its commit turns out to have no workflows."""
        self._get(event)

    def start(self, event: RepositoryEvent, path: str) -> None:
        self._get(event).started.add(path)

    def decline(self, event: RepositoryEvent, path: str, reason: str, *, is_triggered: bool = True) -> None:
        """Note why an event does not start a workflow. Another event for the same commit may still start it."""
        decisions = self._get(event)
        if is_triggered:
            decisions.reasons.setdefault(path, reason)
        elif event.name in ("push", "pull_request"):
            decisions.untriggered[path] = reason

    def decline_all(self, subject: str, commit: str, reason: str, *, is_held: bool = False) -> None:
        self._decisions[subject, commit] = _Decisions(reasons={ANY: reason}, is_held=is_held, is_new_commit=True)

    def finish(self, subject: str, state: State) -> None:
        """Note that a subject's decisions are complete. They count only if its cursors end up in `state`."""
        self._states[subject] = state

    def build_records(self, before: CursorSnapshot, cursors: CursorStore) -> Iterator[ReasonRecord]:
        """Yield the decisions, without a time, that no other poller has overtaken since a snapshot."""
        after = cursors.take_snapshot() if self._decisions else CursorSnapshot({})
        states = group_by_subject(after.values)
        for (subject, commit), decisions in self._decisions.items():
            old, new = (before.heads or {}).get(subject), (after.heads or {}).get(subject)
            is_next = new is None or new == old or new.parent == (old.id if old else "")
            if decisions.is_new_commit and is_next and self._states.get(subject) == states.get(subject, {}):
                position, previous = new.position if new else 0, before.values.get(subject, "")
                yield ReasonRecord(subject, commit, previous, position, 0, decisions.is_held, decisions.list_reasons())


def _shorten(text: str) -> str:
    return text if len(text) <= REASON_CHARS_MAX else f"{text[: REASON_CHARS_MAX - 3]}..."


def _read_slots(node: Node, repository_id: str) -> Mapping[str, ReasonRecord]:
    """Return the valid records by `SLOT/PEER`. The parts of an earlier, longer record may follow a record's own."""
    texts: dict[str, str] = {}
    for key, text in sorted(read_notes(node, build_topic(repository_id, REASONS)).items()):
        slot = key.partition("/")[2]
        texts[slot] = texts.get(slot, "") + text
    records: dict[str, ReasonRecord] = {}
    for slot, text in texts.items():
        with suppress(ValueError, RecursionError):  # a later release may have another format
            records[slot] = _RECORD.validate_python(json.JSONDecoder().raw_decode(text[:RECORD_CHARS_MAX])[0])
    return {slot: item for slot, item in records.items() if item.time_ms < node.now().wall_ms + _FUTURE_MS_MAX}


def _rank_slots(node: Node, repository_id: str) -> Mapping[str, ReasonRecord]:
    """Return the records by slot, in the order of retention: those of waiting pull requests, and then the newest."""
    slots = dict(sorted(_read_slots(node, repository_id).items(), key=lambda item: -item[1].time_ms))
    held: dict[str, str] = {}
    for slot, record in slots.items():
        if len(held) < HELD_RECORDS_MAX and _is_still_held(node, repository_id, record):
            held.setdefault(record.subject, slot)
    return {slot: slots[slot] for slot in (*held.values(), *slots)}


def read_records(node: Node, repository_id: str) -> list[ReasonRecord]:
    """Return the recent records, newest first, with only the latest in the forge's order for each commit."""
    recent = sorted([*_rank_slots(node, repository_id).values()][:RECORDS_MAX], key=lambda record: -record.time_ms)
    latest: dict[tuple[str, str], ReasonRecord] = {}
    for record in sorted(recent, key=lambda record: (record.position, record.time_ms)):
        if not record.is_held or _is_still_held(node, repository_id, record):
            latest[record.subject, record.commit] = record
    return [record for record in recent if latest.get((record.subject, record.commit)) is record]


def _is_still_held(node: Node, repository_id: str, record: ReasonRecord) -> bool:
    return record.is_held and record.position == _get_position(node, repository_id, record.subject)


def _get_position(node: Node, repository_id: str, subject: str) -> int:
    repository, transitions = node.coterie.repositories.get(repository_id), node.transitions
    if repository is None:
        return 0
    return next((head.position for head in transitions.iterate_history(repository.cursor_topic, subject)), 0)


async def publish_record(node: Node, repository_id: str, record: ReasonRecord) -> None:
    """Replace this machine's last-ranked record, unless the new one says nothing new. Raise UserError on failure."""
    while len(text := json.dumps(asdict(record), separators=(",", ":"))) > RECORD_CHARS_MAX and record.reasons[1:]:
        record = replace(record, reasons=(*record.reasons[:-2], (ANY, _OMITTED)))
    key = record.subject, record.commit
    known = next((item for item in read_records(node, repository_id) if (item.subject, item.commit) == key), None)
    is_new = replace(known, time_ms=record.time_ms) != record if known else bool(record.reasons)
    if is_new and len(text) <= RECORD_CHARS_MAX:
        ranks = {slot: rank for rank, slot in enumerate(_rank_slots(node, repository_id))}
        slot = max((f"{number}/{node.me}" for number in range(RECORDS_MAX)), key=lambda slot: ranks.get(slot, inf))
        parts = enumerate(text[start : start + NOTE_CHARS_MAX] for start in range(0, len(text), NOTE_CHARS_MAX))
        await node.write_notes(build_topic(repository_id, REASONS), {f"{at:x}/{slot}": part for at, part in parts})
