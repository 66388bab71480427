"""Writes the list of a map. The text of an item is its document as JSON, or a reference to that."""

import json
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from typing import Any, Final, cast
from zipfile import ZipFile

from coterie.engine.distributed.payload import iter_with_nested
from coterie.engine.functions.messages import encode_json_bytes
from coterie.engine.functions.stored_values import ValueStore
from coterie.engine.model import Json, StepSpec
from coterie.engine.planning.spec_document import parse_nested_step
from coterie.lists.pilots import Fleet
from coterie.lists.plan import Item, Plan, write_items

INLINE_ITEM_BYTES_MAX: Final = 16 * 1024
INLINE_LIST_BYTES_MAX: Final = 256 * 1024**2
"""The dispatcher copies the list, and limits its size."""


def get_child(step: StepSpec) -> StepSpec:
    return parse_nested_step(cast("Mapping[str, Any]", step.config["step"]))


def build_plan(child: StepSpec, total: int, max_parallel: int, fleet: Fleet, *, is_at_most_once: bool) -> Plan:
    _, *inner_steps = iter_with_nested(child)
    if any(step.rate or step.host_rate for step in inner_steps):  # see nested_maps.py
        max_parallel = max_parallel or fleet.slots
    return Plan(
        total=total,
        jobs=min(max_parallel, total),
        rate=child.rate,
        host_rate=child.host_rate,
        retries=child.retry.max_attempts - 1,
        batch_size=child.batch_size,
        failures_max=total if child.tolerated else None,
        reservations=fleet.reservations,
        is_at_most_once=is_at_most_once,
        has_json_items=True,
    )


def count_lanes(plan: Plan) -> int:
    """Return the most items that can run concurrently."""
    return min(plan.jobs or plan.reservations or plan.total, plan.total)


def write_documents(archive: ZipFile, documents: Iterable[Json], store: ValueStore) -> tuple[int, ...]:
    """Write the items, close the store, and return the plan's `pack_starts`."""
    starts: list[int] = []

    def iter_items() -> Iterator[Item]:
        size = 0
        for position, document in enumerate(documents):
            data = encode_json_bytes(document)
            if len(data) > INLINE_ITEM_BYTES_MAX or size > INLINE_LIST_BYTES_MAX:
                data = json.dumps(store.put_json(data)).encode()
            size += len(data)
            starts.extend([position] * (store.pack_count - len(starts)))
            yield Item(data.decode(errors="surrogatepass"))

    # A dispatcher continues only the results of the same blob. Equal items can come with other shared arguments.
    archive.comment = os.urandom(16).hex().encode()
    with closing(store):
        write_items(archive, iter_items())
    return tuple(starts)
