"""Determines the kind and the workflow of each blob from the stored events."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, Literal, NamedTuple, cast

import libipld
import trio

from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid

Kind = Literal["logs", "artifacts", "source trees", "caches", "plans and records"]
EVENTS_AT_A_TIME: Final = 500
"""The number of events to decode (in a few milliseconds) before yielding to other tasks."""


class Named(NamedTuple):
    """A blob, its kind, and the run or workflow that references it."""

    blob: Cid
    kind: Kind
    run: RunId | None
    workflow: str = ""


async def named_blobs(events: Iterable[bytes]) -> dict[Cid, Named]:
    """Find the blobs that the events reference. The first reference to a blob determines its kind.

    The events were validated when they were stored, so they are decoded as plain CBOR, which is a hundred times faster.
    """
    references: dict[Cid, Named] = {}
    for number, event in enumerate(events):
        for op in cast("dict[str, Any]", libipld.decode_dag_cbor(event))["ops"]:
            with suppress(KeyError, TypeError, AttributeError):  # Skip malformed ops and ops from newer releases.
                for reference in _named_in(op):
                    references.setdefault(reference.blob, reference)
        if number % EVENTS_AT_A_TIME == EVENTS_AT_A_TIME - 1:
            await trio.lowlevel.checkpoint()
    return references


def _named_in(op: Mapping[str, Any]) -> Iterator[Named]:
    kind = op["op"]
    if kind in ("submit", "register", "register_shared"):
        plan, workflow = (op["plan"], op["workflow"]) if kind == "submit" else (op["workflow"], op["name"])
        yield Named(plan, "plans and records", None, workflow)
        if op.get("source"):
            yield Named(op["source"], "source trees", None, workflow)
    elif kind == "done":
        run = RunId(op["run"])
        if op.get("log"):
            yield Named(op["log"], "logs", run)
        if op.get("steps"):
            yield Named(op["steps"], "plans and records", run)
        yield from (Named(entry["blob"], "artifacts", run) for entry in op.get("artifacts", ()))
        yield from (Named(entry["blob"], "caches", run) for entry in op.get("caches", ()))
