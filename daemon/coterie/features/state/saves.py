"""Saves, and the rules that say which ones count. See SPEC.md section 7.10."""

import hashlib
import json
from collections.abc import Callable
from dataclasses import astuple, dataclass, replace
from typing import Annotated, Final, NamedTuple

from pydantic import Field, TypeAdapter

from coterie.features.state.snapshots import ENTRIES_MAX, STATE_BYTES_MAX, Snapshot
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import verify_untrusted
from coterie_protocols.names import MS_MAX, Cid, RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_access import may_read_run
from coterie_protocols.scheduling.tasks.task import ClaimRecord

RERUNS_MAX: Final = 100
"""How many earlier runs a rerun searches for a save."""
_DOMAIN: Final = b"coterie/state-save/1\n"
Digest = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]
Number = Annotated[int, Field(ge=0, le=MS_MAX)]


@dataclass(frozen=True, slots=True)
class Slot:
    """The state of one job in one run. A machine keeps one save for each slot.

    `series` is the first run of a series of reruns. `job` is a hash of the job's ID and of what its needs gave it.
    """

    series: Annotated[RunId, Field(max_length=32)]
    run: Annotated[RunId, Field(max_length=32)]
    task: Annotated[str, Field(max_length=256)]
    job: Digest

    @property
    def file_name(self) -> str:
        """Reruns share a file, and thus their blocks."""
        return f"{hash_json([self.series, self.task, self.job])[:32]}.db"


@dataclass(frozen=True, slots=True)
class Save:
    """A version of a state, signed by the author of `claim`. Each claim numbers its saves from 1."""

    slot: Slot
    claim: Annotated[Cid, Field(max_length=64)]
    number: Number
    root: Digest
    files: Annotated[int, Field(ge=0, le=ENTRIES_MAX)]
    size: Annotated[int, Field(ge=0, le=STATE_BYTES_MAX)]
    time_ms: Number
    is_tainted: bool
    signature: Annotated[str, Field(pattern="^[0-9a-f]{128}$")]

    @property
    def snapshot(self) -> Snapshot:
        return Snapshot(self.root, self.files, self.size)

    def encode_signed_part(self) -> bytes:
        return _DOMAIN + _encode_json(astuple(self)[:-1])

    def signed_with(self, sign: Callable[[bytes], bytes]) -> "Save":
        return replace(self, signature=sign(self.encode_signed_part()).hex())


SAVE: Final = TypeAdapter(Save)


class Rank(NamedTuple):
    """The position of a save among those of its slot. The greatest is the newest."""

    claim: int
    number: int


INVALID: Final = Rank(-1, 0)


def _encode_json(value: object) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def hash_json(value: object) -> str:
    return hashlib.sha256(_encode_json(value)).hexdigest()


def list_claims(replica: ReplicaQueries, slot: Slot) -> list[ClaimRecord]:
    run = replica.runs.get(slot.run)
    return [] if run is None else replica.runs.list_valid_claims(run, slot.task)


def rank_save(replica: ReplicaQueries, save: Save | None) -> Rank:
    """Return INVALID unless this machine knows that the save's signer has held a claim of its task."""
    if save is None:
        return INVALID
    for position, claim in enumerate(list_claims(replica, save.slot)):
        if claim.cid == save.claim:
            try:
                verify_untrusted(claim.author, save.encode_signed_part(), bytes.fromhex(save.signature))
            except BadMessage:
                return INVALID
            return Rank(position, save.number)
    return INVALID


def list_lineage(replica: ReplicaQueries, slot: Slot) -> list[Slot]:
    """Return a slot, and then those of the runs that its job continues through `rerun --failed`, newest first."""
    slots = [slot]
    run = replica.runs.get(slot.run)
    while run is not None and len(slots) <= RERUNS_MAX:
        run = _find_continued_run(replica, run, slot.task)
        if run is not None and run.submission is not None and not run.submission.op.is_debug:  # a user could change it
            slots.append(replace(slot, run=run.id))
    return slots


def _find_continued_run(replica: ReplicaQueries, run: Run, task: str) -> Run | None:
    op = run.submission.op if run.submission else None
    if op is None or op.rerun is None or not op.rerun.failed:
        return None
    previous = replica.runs.get(op.rerun.run)
    if previous is None or previous.submission is None or has_succeeded(replica, previous, task):
        return None
    repositories = replica.coterie.repositories
    gains_trust = repositories.is_fetched(run) and not repositories.is_fetched(previous)
    if gains_trust or previous.submission.op.source != op.source or not may_read_run(run, previous):
        return None
    return previous


def has_succeeded(replica: ReplicaQueries, run: Run, task: str) -> bool:
    return task in run.specs and replica.runs.get_task(run, task).status == "success"
