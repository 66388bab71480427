"""The `reuse` field of a `done`: what a job depended on, and whether an earlier result took its place."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Literal, cast

from coterie_protocols.encoding import Value
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.names import RunId

ReuseState = Literal["reused", "ran", "off"]
"""`off` means that the job ran in a repository that does not reuse results."""
STATES: Final = frozenset({"reused", "ran", "off"})
ITEMS_MAX: Final = 100
TEXT_CHARS_MAX: Final = 512


@dataclass(frozen=True, slots=True)
class ReuseRecord:
    """`source` is the run whose result was reused, or would have been. Otherwise, `note` says why there was none.

    Only a job that ran has `inputs`, which maps each name to a digest, so a reused result is never reused in turn.
    `restored` has digests of the caches that it restored, and `obstacle` says why later jobs cannot use its result.
    A reused result `is_tainted` if it brings artifacts, or outputs that other jobs receive, from another ref. So is
    every later result of its run, because a rerun can keep that one and replace the first.
    """

    state: ReuseState
    source: RunId | None = None
    note: str = ""
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    restored: tuple[str, ...] = ()
    obstacle: str = ""
    is_tainted: bool = False

    def reduce_to_taint(self) -> "ReuseRecord | None":
        """Return what must never be dropped. Without inputs, no later job can take the result."""
        return replace(self, inputs={}, restored=()) if self.is_tainted else None


def reuse_to_value(record: ReuseRecord) -> dict[str, Value]:
    value: dict[str, Value] = {
        "state": record.state,
        "source": record.source,
        "note": record.note[:TEXT_CHARS_MAX],
        "inputs": dict(record.inputs),
        "restored": [*record.restored],
        "tainted": record.is_tainted,
        "obstacle": record.obstacle[:TEXT_CHARS_MAX],
    }
    return {name: item for name, item in value.items() if item}


def parse_reuse_untrusted(value: object) -> ReuseRecord | None:
    """Return None if the field is absent or malformed, because older peers ignore it."""
    if value is None:
        return None
    try:
        fields = Fields(value, "reuse")
        source = fields.optional_text("source", 32)
        return ReuseRecord(
            state=cast(ReuseState, fields.choice("state", STATES)),
            source=RunId(source) if source else None,
            note=fields.optional_text("note", TEXT_CHARS_MAX) or "",
            inputs=fields.string_map("inputs", ITEMS_MAX, TEXT_CHARS_MAX),
            restored=fields.strings("restored", ITEMS_MAX),
            is_tainted=fields.raw("tainted") is True,
            obstacle=fields.optional_text("obstacle", TEXT_CHARS_MAX) or "",
        )
    except BadMessage:
        return None
