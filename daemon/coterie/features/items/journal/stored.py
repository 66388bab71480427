"""Finds the journal that earlier dispatchers have left: in the result of one, or else in the newest save."""

from collections.abc import Callable
from dataclasses import dataclass

import trio

from coterie.actions.runner.jobs.feature_actions import SavedParts
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.manifest import Segment, decode_manifest_untrusted, read_manifest_untrusted
from coterie.features.items.journal.segments import read_rows_untrusted
from coterie.lists.plan import name_manifest
from coterie.lists.records import Row, iter_records_untrusted
from coterie.node.interface import Node
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run


@dataclass(frozen=True, slots=True)
class StoredJournals:
    """The methods raise BadMessage or UserError."""

    node: Node
    run_blobs: RunBlobs
    open_saves: Callable[[Run, str, Cid], SavedParts]

    def find_manifest(self, run: Run, task: str) -> Artifact | None:
        done = self.node.runs.get_result(run, task) if task in run.specs else None
        artifacts = done.op.artifacts if done is not None else ()
        return next((artifact for artifact in artifacts if artifact.name == name_manifest(task)), None)

    async def read_manifest(self, run: Run, manifest: Artifact) -> Journal:
        await self.run_blobs.fetcher.require((manifest.blob,), list_workers(run))
        path = await self.run_blobs.blobs.materialize(manifest.blob)
        return Journal(await trio.to_thread.run_sync(read_manifest_untrusted, path))

    async def read_rows(self, run: Run, segment: Segment) -> list[Row]:
        await self.run_blobs.fetch(segment.blob.cid, run.id, list_workers(run))
        path = await self.run_blobs.blobs.materialize(segment.blob.cid)
        return await trio.to_thread.run_sync(read_rows_untrusted, path)

    async def restore(self, run: Run, task: str, saves: SavedParts, warn: Callable[[str], None]) -> Journal | None:
        """Return the newest journal of a dispatcher that has no result, or None if nothing was committed.

        A successful job's saves are deleted, so a rerun can have only the manifest of the run that it continues.
        """
        parts = await saves.restore(warn)
        saved = None if parts is None else _decode_save(parts)
        earlier = self._find_continued(run)
        while earlier is not None:
            if saved is not None and saved.manifest.run_attempt > get_run_attempt(earlier):
                break
            if (manifest := self.find_manifest(earlier, task)) is not None:
                if await self.run_blobs.find_missing([manifest.blob]):
                    warn("the results of an earlier attempt are lost or have expired, so their items run again")
                    break
                return await self.read_manifest(earlier, manifest)
            earlier = self._find_continued(earlier)
        return saved

    def _find_continued(self, run: Run) -> Run | None:
        op = run.submission.op if run.submission else None
        if op is None or op.rerun is None or not op.rerun.failed:
            return None
        earlier = self.node.runs.get(op.rerun.run)
        if earlier is None or earlier.submission is None or earlier.submission.op.is_debug:
            return None
        is_same_list = (earlier.submission.op.source, earlier.submission.op.artifacts) == (op.source, op.artifacts)
        return earlier if is_same_list else None


def _decode_save(parts: list[bytes]) -> Journal:
    if len(parts) != 2:
        raise BadMessage("the list's save is malformed")
    return Journal(decode_manifest_untrusted(parts[0]), list(iter_records_untrusted(parts[1])))


def list_workers(run: Run) -> list[PeerId]:
    """Return the members that are most likely to have a blob of a run."""
    return sorted({claim.author for task in run.specs for claim in run.get_claims(task)})
