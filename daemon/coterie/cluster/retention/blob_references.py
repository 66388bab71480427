"""Determines the kind and the workflow of each blob from the stored events."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, Literal, NamedTuple, cast

import libipld
import trio

from coterie.cluster.retention.attached_blobs import AttachedBlob
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid

BlobKind = Literal["logs", "artifacts", "source trees", "caches", "plans and records", "image layers"]
EVENTS_PER_CHECKPOINT: Final = 500
"""The number of events to decode (in a few milliseconds) before yielding to other tasks."""


class BlobReference(NamedTuple):
    """A blob, its kind, and the run or workflow that references it."""

    blob: Cid
    kind: BlobKind
    run: RunId | None
    workflow: str = ""
    time_ms: int = 0


async def find_blob_references(events: Iterable[bytes]) -> dict[Cid, BlobReference]:
    """Find the blobs that the events reference. The first reference to a blob determines its kind.

    The events were validated when they were stored, so they are decoded as plain CBOR, which is a hundred times faster.
    """
    references: dict[Cid, BlobReference] = {}
    for number, event in enumerate(events):
        body = cast("dict[str, Any]", libipld.decode_dag_cbor(event))
        for op in body["ops"]:
            with suppress(KeyError, TypeError, AttributeError):  # Skip malformed ops and ops from newer releases.
                for reference in _iter_references(op):
                    references.setdefault(reference.blob, reference._replace(time_ms=body["time"]))
        if number % EVENTS_PER_CHECKPOINT == EVENTS_PER_CHECKPOINT - 1:
            await trio.lowlevel.checkpoint()
    return references


def list_attached_references(attached: Mapping[Cid, AttachedBlob]) -> dict[Cid, BlobReference]:
    """Describe attached blobs as artifacts of the series that retains them for longest."""
    return {cid: BlobReference(cid, "artifacts", blob.series[0]) for cid, blob in attached.items()}


def _iter_references(op: Mapping[str, Any]) -> Iterator[BlobReference]:
    kind = op["op"]
    if kind in ("submit", "register", "register_shared"):
        plan, workflow = (op["plan"], op["workflow"]) if kind == "submit" else (op["workflow"], op["name"])
        yield BlobReference(plan, "plans and records", None, workflow)
        if op.get("source"):
            yield BlobReference(op["source"], "source trees", None, workflow)
        yield from (BlobReference(entry["blob"], "artifacts", None, workflow) for entry in op.get("artifacts", ()))
    elif kind in ("done", "saved"):
        run = RunId(op["run"])
        if op.get("log"):
            yield BlobReference(op["log"], "logs", run)
        if op.get("steps"):
            yield BlobReference(op["steps"], "plans and records", run)
        yield from (BlobReference(entry["blob"], "artifacts", run) for entry in op.get("artifacts", ()))
        yield from (BlobReference(entry["blob"], "caches", run) for entry in op.get("caches", ()))
