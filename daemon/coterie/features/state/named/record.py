"""What the voters decide about a named state."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Annotated, Final

from pydantic import Field, TypeAdapter

from coterie.features.state.saves import Digest, Number
from coterie.features.state.snapshots import ENTRIES_MAX, STATE_BYTES_MAX, Snapshot
from coterie_protocols.clock.transitions import Transition
from coterie_protocols.names import Cid, PeerId, RunId
from coterie_protocols.scheduling.named_state.addresses import Address

BASIS_OFFERS_MAX: Final = 15


@dataclass(frozen=True, slots=True)
class Version:
    """`number` grows with each save. `run` is empty for an upload."""

    number: Number
    root: Digest
    files: Annotated[int, Field(ge=0, le=ENTRIES_MAX)]
    size: Annotated[int, Field(ge=0, le=STATE_BYTES_MAX)]
    time_ms: Number
    run: Annotated[str, Field(max_length=32)] = ""

    @property
    def snapshot(self) -> Snapshot:
        return Snapshot(self.root, self.files, self.size)


@dataclass(frozen=True, slots=True)
class Basis:
    """What a writer's files continue. The next writer gets one of the `versions`, unless another changes the state.

    They are the last acknowledged one, which is None for a new state, and then those that the writer has offered since.
    `position` is that of the record with which its turn began.
    """

    position: Number
    versions: tuple[Version | None, ...]

    def with_offer(self, version: Version) -> "Basis":
        if version in self.versions:
            return self
        acknowledged, *offers = (*self.versions, version)
        return replace(self, versions=(acknowledged, *offers[-BASIS_OFFERS_MAX:]))

    def without(self, root: str) -> "Basis":
        return replace(self, versions=tuple(item for item in self.versions if item is None or item.root != root))


@dataclass(frozen=True, slots=True)
class Writer:
    """`job` is a hash that distinguishes the jobs of a run that has one claim for all."""

    run: RunId
    claim: Cid
    machine: PeerId
    job: str


@dataclass(frozen=True, slots=True)
class Record:
    """The `witnesses` may know a version after `current`. Each is a member, with the start time of its daemon.

    Release 0.6.0 ignores `default_ms` and `saved_by`, and omits them from the records that it writes.
    """

    creator: str = ""
    current: Version | None = None
    last_success: Version | None = None
    previous_success: Version | None = None
    writer: Writer | None = None
    witnesses: Mapping[PeerId, int] = field(default_factory=dict[PeerId, int])
    is_from_disk: bool = False
    """Whether the last turn was ended on the word of witnesses that had all been restarted."""
    was_default: bool = False
    """Whether the ref has been its repository's default branch. Release 0.6.0 considers only the last turn."""
    default_ms: Number | None = None
    """When the state was last used or removed as that of the default branch, or 0."""
    saved_by: str = ""
    """The member that uploaded `current`, or that owns the run that saved it."""

    @property
    def versions(self) -> list[Version]:
        """The versions to keep, newest first."""
        return list(dict.fromkeys(filter(None, (self.current, self.last_success, self.previous_success))))

    def keeps(self, version: Version) -> bool:
        return any(kept.root == version.root for kept in self.versions)

    def end_turn(self, version: Version | None) -> "Record":
        return replace(self, current=version, writer=None, witnesses={}, is_from_disk=False)

    def end_successful_turn(self, version: Version) -> "Record":
        return self.end_turn(version)._add_success(version)

    def keep_upload(self) -> "Record":
        """Let an upload through release 0.6.0, which is only `current`, outlast the next save."""
        if self.current is None or self.current.run:
            return self
        return self._add_success(self.current)

    def _add_success(self, version: Version) -> "Record":
        last = self.last_success
        if version == last:
            return self
        if last and last.root == version.root and self.previous_success:
            # A rollback to the last success must not displace the only other content to roll back to.
            return replace(self, last_success=version)
        return replace(self, last_success=version, previous_success=last)

    def with_default_ms(self, default_ms: int) -> "Record":
        return replace(self, default_ms=default_ms, was_default=default_ms > 0)

    def to_cursors(self) -> dict[str, str]:
        return {key: json.dumps(value, separators=(",", ":")) for key, value in asdict(self).items()}


_RECORD: Final = TypeAdapter(Record)


def parse_record_untrusted(cursors: Mapping[str, str]) -> Record:
    """Raise ValueError if the cursors are malformed."""
    return _RECORD.validate_python({key: json.loads(text) for key, text in cursors.items()})


@dataclass(frozen=True, slots=True)
class Revision:
    """A state's record, and the confirmed transition that has it. A state that was never used has none."""

    address: Address
    record: Record
    tip: Transition | None

    @property
    def position(self) -> int:
        return 0 if self.tip is None else self.tip.position
