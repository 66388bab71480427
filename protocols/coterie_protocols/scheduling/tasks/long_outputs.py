"""Job outputs that are too large for an event. They are stored in the job's steps blob, with a placeholder in `done`.

Members with older releases see the placeholder as the output.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX
from coterie_protocols.effects import LargeOutputRef, NeedResult
from coterie_protocols.encoding import Cid
from coterie_protocols.names import INLINE_OUTPUTS_BYTES_MAX
from coterie_protocols.scheduling.tasks.step_records import JobSteps

if TYPE_CHECKING:
    from coterie_protocols.scheduling.tasks.task import DoneRecord

_PLACEHOLDER_BYTES: Final = 100
_PLACEHOLDER: Final = re.compile(r"\(\d+ characters, which only newer releases of Coterie hand on\)")


def split_outputs(outputs: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the outputs for the `done` op, with placeholders, and the long outputs that the placeholders replace."""
    long: dict[str, str] = {}
    remaining_bytes = INLINE_OUTPUTS_BYTES_MAX - _PLACEHOLDER_BYTES * len(outputs)
    for name, value in sorted(outputs.items(), key=lambda item: len(item[1])):
        size = len(value.encode("utf-8", "surrogatepass"))
        if len(value) > OUTPUT_CHARS_MAX or size > remaining_bytes:
            long[name] = value
        else:
            remaining_bytes -= size
    return {name: _format_placeholder(value) if name in long else value for name, value in outputs.items()}, long


def _format_placeholder(value: str) -> str:
    return f"({len(value)} characters, which only newer releases of Coterie hand on)"


def locate_long_outputs(outputs: Mapping[str, str], dones: "Sequence[DoneRecord]") -> dict[str, LargeOutputRef]:
    """Locate the blobs that hold a job's long outputs.

    `dones` are the results of the job's tasks. Later results take precedence.
    """
    locations: dict[str, LargeOutputRef] = {}
    for name, value in outputs.items():
        if _PLACEHOLDER.fullmatch(value):
            last = next(done for done in reversed(dones) if done.op.outputs.get(name))
            if last.op.steps is not None:
                locations[name] = LargeOutputRef(last.op.steps, last.op.task, last.header.author)
    return locations


def resolve_long_outputs(need: NeedResult, read_steps: Callable[[Cid], Iterable[JobSteps]]) -> NeedResult:
    """Replace the placeholders in a needed job's outputs with the values that `read_steps` finds in their blobs.

    A placeholder is left unchanged if its value is missing.
    """
    resolved: dict[str, str] = {}
    for name, location in need.kept.items():
        jobs = {job.id: job for job in read_steps(location.blob)}
        if location.task in jobs and name in jobs[location.task].outputs:
            resolved[name] = jobs[location.task].outputs[name]
    return replace(need, outputs={**need.outputs, **resolved}) if resolved else need
