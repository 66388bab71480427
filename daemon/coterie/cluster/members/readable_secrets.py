"""Finds the secrets that a member could read, because a run or registered workflow sealed them for that member.

Names are encrypted along with the values, so a secret can be named only if this machine is also a recipient.
"""

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

import trio

from coterie.cluster.members.views import ReadableSecretView
from coterie.node.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotARecipient
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted, parse_recipients_untrusted

BLOBS_READ_MAX: Final = 1_000
"""The number of recent runs to inspect. Reading this many takes a few seconds."""


@dataclass(frozen=True, slots=True)
class SealedBlob:
    """A blob that may contain secrets, and the peer that sealed them."""

    blob: Cid
    author: PeerId


async def list_sealed_blobs(replica: ReplicaQueries) -> list[SealedBlob]:
    """Return the blobs of all registered workflows and the plans of recent runs."""
    sealed_blobs = [
        SealedBlob(registration.op.workflow, registration.header.author)
        for registration in replica.coterie.registrations.values()
    ]
    for run in islice(reversed(replica.runs.all), BLOBS_READ_MAX):
        await trio.lowlevel.checkpoint()  # The records of an old run may have to be loaded from disk.
        if run.submission is not None:
            sealed_blobs.append(SealedBlob(run.submission.op.plan, run.submission.header.author))
    return sealed_blobs


def find_readable_secrets(
    member: PeerId, sealed_blobs: Iterable[SealedBlob], blobs: Blobs, key: SigningKey, names: dict[PeerId, str]
) -> tuple[tuple[ReadableSecretView, ...], int]:
    """Return the secrets that `member` could read, and a count of the blobs whose secrets cannot be listed.

    The counted blobs are sealed for `member`, but `key` cannot decrypt them.
    """
    authors_by_secret: dict[tuple[str, str], set[str]] = {}
    unnamed = 0
    for sealed_blob in sealed_blobs:
        sealed = _read_sealed_secrets(blobs, sealed_blob.blob)
        try:
            if not sealed or member not in parse_recipients_untrusted(sealed):
                continue
            for secret in _read_secret_names(sealed, sealed_blob.author, key):
                authors_by_secret.setdefault(secret, set()).add(names.get(sealed_blob.author, sealed_blob.author))
        except NotARecipient:
            unnamed += 1
        except BadMessage:
            continue  # The data is malformed, so no machine could have read it.
    views = tuple(
        ReadableSecretView(name, scope, tuple(sorted(authors)))
        for (name, scope), authors in sorted(authors_by_secret.items())
    )
    return views, unnamed


def _read_secret_names(sealed: str, author: PeerId, key: SigningKey) -> Iterator[tuple[str, str]]:
    for environment, values in open_sealed_untrusted(sealed, author, key).items():
        yield from ((name, environment) for name in values)


def _read_sealed_secrets(blobs: Blobs, cid: Cid) -> str:
    """Return the `secrets` field of a plan or registration, or an empty string if the blob is not stored locally."""
    if not blobs.has(cid):
        return ""
    try:
        with blobs.open_blob(cid) as file:
            document: Any = json.load(file)
    except (OSError, KeyError, ValueError, RecursionError):
        return ""
    sealed = document.get("secrets") if isinstance(document, dict) else None
    return sealed if isinstance(sealed, str) else ""
