"""Finds the secrets that a member could read: those of runs and registered workflows that were sealed for it too.

Names are sealed together with values, so they are told where this machine is among the readers as well.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

import trio

from coterie.cluster.members.views import ReadableSecretView
from coterie.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.workflow.sealing import NotSealedForUs, open_sealed_untrusted, recipients_untrusted

BLOBS_READ_MAX: Final = 1_000
"""The newest runs that are looked at: some seconds of work."""


@dataclass(frozen=True, slots=True)
class Sealed:
    """A blob that may hold secrets, and who sealed them."""

    blob: Cid
    author: PeerId


async def sealed_in(replica: Replica) -> list[Sealed]:
    """The plans of the newest runs, and all registered workflows."""
    found = [Sealed(each.op.workflow, each.header.author) for each in replica.coterie.registrations.values()]
    for run in islice(reversed(replica.runs.all), BLOBS_READ_MAX):
        await trio.lowlevel.checkpoint()  # the records of an old run may have to be read
        if run.submission is not None:
            found.append(Sealed(run.submission.op.plan, run.submission.header.author))
    return found


def readable_secrets(
    member: PeerId, places: Iterable[Sealed], blobs: Blobs, key: SigningKey, names: dict[PeerId, str]
) -> tuple[tuple[ReadableSecretView, ...], int]:
    """The secrets that `member` could read, and the number of places whose secrets the holder of `key` cannot name."""
    found: dict[tuple[str, str], set[str]] = {}
    unnamed = 0
    for place in places:
        sealed = _sealed_text(blobs, place.blob)
        try:
            if not sealed or member not in recipients_untrusted(sealed):
                continue
            for each in _names_in(sealed, place.author, key):
                found.setdefault(each, set()).add(names.get(place.author, place.author))
        except NotSealedForUs:
            unnamed += 1
        except BadMessage:
            continue  # what no machine can open, nobody has read
    views = tuple(ReadableSecretView(name, scope, tuple(sorted(of))) for (name, scope), of in sorted(found.items()))
    return views, unnamed


def _names_in(sealed: str, author: PeerId, key: SigningKey) -> Iterator[tuple[str, str]]:
    for environment, values in open_sealed_untrusted(sealed, author, key).items():
        yield from ((name, environment) for name in values)


def _sealed_text(blobs: Blobs, cid: Cid) -> str:
    """The text `secrets` of a plan or a registration; empty where the blob is not here."""
    if not blobs.has(cid):
        return ""
    try:
        with blobs.opened(cid) as file:
            document: Any = json.load(file)
    except (OSError, KeyError, ValueError, RecursionError):
        return ""
    sealed = document.get("secrets") if isinstance(document, dict) else None
    return sealed if isinstance(sealed, str) else ""
