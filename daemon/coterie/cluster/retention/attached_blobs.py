"""Determines how long the blobs that no event names are retained.

Such a blob is *attached* to a *series*: a first run and its reruns. It is required while a run of the series is
unfinished, pinned or undelivered. It then ages from the end of the last run, however long before that it was stored.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

import trio

from coterie.cluster.retention.gc_roots import RUNS_PER_CHECKPOINT
from coterie.node.ports.blobs import Attachment, StoredBlob
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run_numbers import get_first_run


@dataclass(frozen=True, slots=True)
class AttachedBlob:
    series: tuple[RunId, ...]
    """The series that this machine knows. The one that retains the blob for longest is first."""
    ended_ms: float
    """When the last of them ended, or infinity while one is unfinished, pinned or undelivered."""

    @property
    def is_required(self) -> bool:
        return self.ended_ms == inf

    def adjust_age(self, blob: StoredBlob, now_ms: int) -> StoredBlob:
        """Count the end of the series as a use of the blob.

        A use is never in the future, because the store compares it with later uses before it evicts the blob.
        """
        if self.is_required:
            return blob
        return blob._replace(used_ms=max(blob.used_ms, min(int(self.ended_ms), now_ms)))


async def find_attached_blobs(replica: ReplicaQueries, attachments: Sequence[Attachment]) -> dict[Cid, AttachedBlob]:
    """Return the blobs that are attached to a series in the clock, whether they are stored or not."""
    if not attachments:
        return {}
    ends = await _find_series_ends(replica)
    series_by_blob: dict[Cid, list[RunId]] = {}
    for attachment in attachments:
        if attachment.series in ends:
            series_by_blob.setdefault(attachment.blob, []).append(attachment.series)
    attached: dict[Cid, AttachedBlob] = {}
    for blob, series in series_by_blob.items():
        series.sort(key=lambda first_run: (ends[first_run], first_run), reverse=True)
        attached[blob] = AttachedBlob(tuple(series), ends[series[0]])
    return attached


async def _find_series_ends(replica: ReplicaQueries) -> dict[RunId, float]:
    kept = replica.runs.find_kept()
    ends: dict[RunId, float] = {}
    for number, run in enumerate(replica.runs.all):
        ended_ms: float | None = replica.runs.get_ended_ms(run)
        if ended_ms is None or run.id in kept:
            ended_ms = inf
        series = get_first_run(run)
        ends[series] = max(ended_ms, ends.get(series, 0))
        if number % RUNS_PER_CHECKPOINT == RUNS_PER_CHECKPOINT - 1:
            await trio.lowlevel.checkpoint()
    return ends
