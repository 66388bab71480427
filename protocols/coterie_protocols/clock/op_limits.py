"""Size limits for the ops that this peer writes.

All peers check these limits. If another peer rejected one of this peer's events, it would also reject all later events
in this peer's log.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import MS_MAX, OPS_MAX, REASON_CHARS_MAX, Cancel, Claim, Done, Op, Release, Unknown
from coterie_protocols.encoding import decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage

OP_BYTES_MAX: Final = 48 * 1024
BATCH_BYTES: Final = 48 * 1024


def find_op_error(op: Op) -> str:
    """Return the reason why other peers would reject or ignore this op, or an empty string if it is valid."""
    try:
        data = encode(op_to_value(op))
    except ValueError:
        return "it contains invalid Unicode or a number that is too large"
    if len(data) > OP_BYTES_MAX:
        return f"its encoded size is {len(data)} bytes; the limit is {OP_BYTES_MAX}"
    try:
        require_known([parse_op_untrusted(decode_value_untrusted(data, OP_BYTES_MAX))])
    except BadMessage as error:
        return str(error)
    return ""


def require_known(decoded: Iterable[Op]) -> None:
    """Raise BadMessage if one of this peer's own ops was decoded as `Unknown`, which means that it is malformed."""
    for op in decoded:
        if isinstance(op, Unknown):
            raise BadMessage(f"{op.kind}: a field is invalid or too long")


def fit_to_limits(op: Op) -> Op:
    """Shorten an op until it fits. A result that cannot fit is replaced by a failure that explains why.

    If the result of a whole run is too large, drop the reasons of its job reports, then the reports of successful
    jobs, and finally all reports. If the `consumed` map of a claim does not fit, omit the map.
    """
    match op:
        case Release() | Cancel():
            return replace(op, reason=truncate_reason(op.reason))
        case Claim() if find_op_error(op):
            return replace(op, consumed={})
        case Done():
            op = replace(op, reason=truncate_reason(op.reason))
            if op.reuse is not None and find_op_error(op):
                op = replace(op, reuse=op.reuse.reduce_to_taint())
            brief = tuple(replace(job, reason="") for job in op.jobs)
            failed = tuple(job for job in brief if job.status != "success")
            if all(job.status == "skipped" for job in failed):  # on their own, they would look like a skipped run
                failed = (*[job for job in brief if job.status == "success"][:1], *failed)
            candidates = (replace(op, jobs=jobs) for jobs in (op.jobs, brief, failed, ()))
            valid_op = next((candidate for candidate in candidates if not find_op_error(candidate)), None)
            return valid_op or _replace_with_failure(op, find_op_error(replace(op, jobs=())))
        case _:
            return op


def truncate_reason(reason: str) -> str:
    """Truncate a reason to the maximum length that an op allows."""
    return reason.encode(errors="replace").decode()[:REASON_CHARS_MAX]


def _replace_with_failure(op: Done, error: str) -> Done:
    """The job has chosen the names of its artifacts and caches, so those can be invalid or too large as well."""
    failure = replace(
        op,
        status="failure",
        outputs={},
        started_ms=min(max(op.started_ms, 0), MS_MAX),
        ended_ms=min(max(op.ended_ms, 0), MS_MAX),
        reason=truncate_reason(f"cannot record the result: {error}"),
        jobs=(),
    )
    return replace(failure, artifacts=(), caches=()) if find_op_error(failure) else failure


def _measure(op: Op) -> int:
    """Return an op's encoded size. One that cannot be encoded fills a batch, which the clock then refuses."""
    try:
        return len(encode(op_to_value(op)))
    except ValueError:
        return BATCH_BYTES


def batch_ops(ops: Iterable[Op]) -> Iterator[tuple[Op, ...]]:
    """Group ops into as few events as possible.

    An event has at most one claim, because the event's CID identifies the claim.
    """
    batch: list[Op] = []
    size = claims = 0
    for op in map(fit_to_limits, ops):
        op_bytes, op_claims = _measure(op), int(isinstance(op, Claim))
        if batch and (len(batch) == OPS_MAX or size + op_bytes > BATCH_BYTES or claims + op_claims > 1):
            yield tuple(batch)
            batch, size, claims = [], 0, 0
        batch.append(op)
        size, claims = size + op_bytes, claims + op_claims
    if batch:
        yield tuple(batch)
