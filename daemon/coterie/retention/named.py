"""Reads from the stored events what each blob is, and for which workflow it was made."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, Literal, NamedTuple, cast

import libipld
import trio

from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid

Kind = Literal["logs", "artifacts", "source trees", "caches", "plans and records"]
EVENTS_AT_A_TIME: Final = 500
"""The events that are decoded before others have their turn; it takes milliseconds."""


class Named(NamedTuple):
    """A blob, what it is, and the run or the workflow that named it."""

    blob: Cid
    kind: Kind
    run: RunId | None
    workflow: str = ""


async def named_blobs(events: Iterable[bytes]) -> dict[Cid, Named]:
    """Finds the blobs that events name. Where several name one, the first says what it is.

    The events are ours, and were checked when they came. To read them as such takes a hundred times as long.
    """
    found: dict[Cid, Named] = {}
    for number, event in enumerate(events):
        for op in cast("dict[str, Any]", libipld.decode_dag_cbor(event))["ops"]:
            with suppress(KeyError, TypeError, AttributeError):  # an op of a later version, or one that is no good
                for named in _named_in(op):
                    found.setdefault(named.blob, named)
        if number % EVENTS_AT_A_TIME == EVENTS_AT_A_TIME - 1:
            await trio.lowlevel.checkpoint()
    return found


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
        yield from (Named(each["blob"], "artifacts", run) for each in op.get("artifacts", ()))
        yield from (Named(each["blob"], "caches", run) for each in op.get("caches", ()))
