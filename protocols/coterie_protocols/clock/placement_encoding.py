"""The wire format of the types in `placement`."""

from collections.abc import Iterable
from typing import Final

from coterie_protocols.clock.placement import (
    LARGE_INPUTS_MAX,
    PASSED_OVER_MAX,
    PASSED_OVER_REASON_CHARS_MAX,
    PREFERRED_MAX,
    READ_KINDS,
    READ_PATTERN_CHARS_MAX,
    READS_MAX,
    ExpectedRead,
    LargeInput,
    PlacementRecord,
)
from coterie_protocols.encoding import Value, blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.names import PeerId
from coterie_protocols.resources import AMOUNT_MAX

_MEMBERS_MAX: Final = 2**20


def large_inputs_to_value(inputs: Iterable[LargeInput]) -> Value:
    return [{"blob": item.blob, "size": item.size_bytes, "task": item.task} for item in inputs]


def reads_to_value(reads: Iterable[ExpectedRead]) -> Value:
    return [{"job": read.job, "kind": read.kind, "pattern": read.pattern} for read in reads]


def placement_to_value(record: PlacementRecord) -> Value:
    value: dict[str, Value] = {"rank": record.rank, "of": record.member_count}
    if record.passed_over:
        value["passed"] = [{"peer": peer, "reason": reason} for peer, reason in record.passed_over]
    return value


def parse_large_inputs_untrusted(submit: Fields) -> tuple[LargeInput, ...]:
    """Parse the `large` of a submission. A malformed value counts as absent, because older peers ignore it."""
    try:
        return submit.items("large", LARGE_INPUTS_MAX, _parse_large_input)
    except BadMessage:
        return ()


def parse_preferred_untrusted(submit: Fields) -> tuple[tuple[str, PeerId], ...]:
    """Parse the `preferred` of a submission. A malformed value counts as absent, because older peers ignore it."""
    try:
        return tuple(
            sorted((task, PeerId(peer)) for task, peer in submit.string_map("preferred", PREFERRED_MAX, 64).items())
        )
    except BadMessage:
        return ()


def parse_reads_untrusted(submit: Fields) -> tuple[ExpectedRead, ...]:
    """Parse the `reads` of a submission. A malformed value counts as absent, because older peers ignore it."""
    try:
        return submit.items("reads", READS_MAX, _parse_read)
    except BadMessage:
        return ()


def _parse_read(value: object) -> ExpectedRead:
    fields = Fields(value, "read")
    pattern = fields.text("pattern", READ_PATTERN_CHARS_MAX)
    return ExpectedRead(fields.text("job"), fields.choice("kind", READ_KINDS), pattern)


def _parse_large_input(value: object) -> LargeInput:
    fields = Fields(value, "large input")
    blob = blob_cid_from_text_untrusted(fields.raw("blob"))
    return LargeInput(blob, fields.integer("size", 0, AMOUNT_MAX), fields.text("task"))


def parse_placement_untrusted(value: object) -> PlacementRecord | None:
    """Parse the `placed` of a claim. A malformed value counts as absent, because older peers ignore it."""
    if value is None:
        return None
    try:
        fields = Fields(value, "placed")
        member_count = fields.integer("of", 1, _MEMBERS_MAX)
        passed_over = fields.items("passed", PASSED_OVER_MAX, _parse_passed_over)
        return PlacementRecord(fields.integer("rank", 1, member_count), member_count, passed_over)
    except BadMessage:
        return None


def _parse_passed_over(value: object) -> tuple[PeerId, str]:
    fields = Fields(value, "passed")
    return PeerId(fields.text("peer", 64)), fields.text("reason", PASSED_OVER_REASON_CHARS_MAX)
