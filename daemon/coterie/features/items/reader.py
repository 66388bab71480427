"""Serves the committed results of a list to this machine's clients, from wherever they are."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import asdict, dataclass, field
from io import BytesIO
from pathlib import Path
from typing import Final, NamedTuple

import structlog
import trio

from coterie.features.items.journal.journal import Cursor, Excerpt, Journal, select_intact
from coterie.features.items.journal.manifest import Blob, Manifest
from coterie.features.items.journal.segments import SEGMENT_BYTES_MAX, read_segment_untrusted
from coterie.features.items.journal.stored import StoredJournals, list_workers
from coterie.features.items.live_claims import find_live_claim
from coterie.features.items.messages import LINK_FAILURES, Page, Read
from coterie.features.items.service import ItemsService
from coterie.features.items.versions import get_list_version
from coterie.lists.records import Record, encode_frame
from coterie.node.interface import Node
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.errors import BadMessage, NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.names import Cid
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run

FOLLOW_S_MAX: Final = 2.0
"""How long a following reader waits for news. It then gets an empty page."""
ANSWER_S_MAX: Final = 20.0
RETRY_S: Final = 0.25
CACHED_JOURNALS_MAX: Final = 4
SAVE_TTL_S: Final = 10.0
"""How long a save that was found is read from memory. Finding it asks every member."""
_EMPTY: Final = Excerpt(Cursor(), is_last=True, total=0, done=0, failed=0, notices=(), opened=())

log = structlog.get_logger(__name__)


class _Found(NamedTuple):
    excerpt: Excerpt
    tail: bytes = b""
    is_final: bool = False
    """Whether the dispatcher has ended, so that nothing follows the last excerpt."""
    may_lack_results: bool = False
    """Whether the dispatcher has left no manifest, and its newest save may be out of reach."""


class _Cached(NamedTuple):
    journal: Journal | None
    expires_at: float
    may_lack_results: bool = False


@dataclass(slots=True)
class ResultReader:
    """The methods raise UserError."""

    service: ItemsService
    journals: StoredJournals
    _cache: BoundedCache[str, _Cached] = field(default_factory=lambda: BoundedCache(CACHED_JOURNALS_MAX))

    async def read(self, run: Run, task: str, cursor: Cursor, *, follows: bool) -> bytes:
        """Return a frame that describes the page, and then the frames of its records."""
        try:
            found = await (self._follow if follows else self._read_once)(run, task, cursor)
            # The quorum can be lost during a read, so this comes after it.
            is_held = follows and self._is_held(run)
            if found is None or is_held:
                return encode_frame({"version": get_list_version(run, task), "is_empty": True, "is_held": is_held})
            excerpt = found.excerpt
            frames = found.tail if excerpt.segment is None else await self._read_segment(run, excerpt.segment, excerpt)
        except BadMessage as error:
            raise UserError(f"the run's output is damaged: {error}", f"run it again: coterie rerun {run.id}") from None
        header = {
            "version": get_list_version(run, task),
            "is_empty": False,
            "cursor": asdict(excerpt.cursor),
            "is_last": excerpt.is_last,
            "is_final": found.is_final,
            "may_lack_results": found.may_lack_results,
            "run_attempt": get_run_attempt(run),
            **{
                name: getattr(excerpt, name)
                for name in ("total", "done", "failed", "notices", "listed", "skipped_items", "opened", "list_blob")
            },
        }
        return encode_frame(header) + frames

    async def _follow(self, run: Run, task: str, cursor: Cursor) -> _Found | None:
        """Between two dispatchers, wait for the second, instead of searching for a save that it will continue."""
        node = self.journals.node
        deadline = trio.current_time() + FOLLOW_S_MAX
        while self._is_held(run) or not self._has_ended(run, task):
            if trio.current_time() >= deadline:
                return None
            with node.changes.watch() as changes:
                found = None if self._is_held(run) else await self._ask_until_ended(run, task, cursor)
                if found is not None:
                    return found
                with trio.move_on_after(RETRY_S):
                    await changes.wait()
        return await self._read_stored(run, task, cursor)

    async def _ask_until_ended(self, run: Run, task: str, cursor: Cursor) -> _Found | None:
        async def cancel_at_end(scope: trio.CancelScope) -> None:
            with self.journals.node.changes.watch() as changes:
                while not self._has_ended(run, task):
                    await changes.wait()
            scope.cancel()

        found = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_at_end, nursery.cancel_scope)
            found = await self._ask(run, task, cursor, follows=True)
            nursery.cancel_scope.cancel()
        return found

    def _is_held(self, run: Run) -> bool:
        node = self.journals.node
        return node.finality.is_delivery_held(run, node.now().monotonic)

    def _has_ended(self, run: Run, task: str) -> bool:
        """A cancelled dispatcher has a status before it has stored its last results."""
        node = self.journals.node
        return node.runs.get_task(run, task).status is not None and find_live_claim(node, run, task) is None

    async def _read_once(self, run: Run, task: str, cursor: Cursor) -> _Found:
        return await self._ask(run, task, cursor, follows=False) or await self._read_stored(run, task, cursor)

    async def _ask(self, run: Run, task: str, cursor: Cursor, *, follows: bool) -> _Found | None:
        """Return None if no dispatcher answers."""
        claim = find_live_claim(self.journals.node, run, task)
        if claim is None:
            return None
        found = None
        try:
            with trio.fail_after(ANSWER_S_MAX):
                async with self.service.connect(claim.author) as link:
                    await link.send([(Read(run.id, claim.cid, cursor, follows), b"")])
                    page, tail = await link.receive()
                    if isinstance(page, Page):
                        found = _Found(page.excerpt, tail)
        except* LINK_FAILURES as errors:
            log.debug("cannot read from a dispatcher", run=run.id, reason=repr(errors.exceptions[0]))
        return found

    async def _read_stored(self, run: Run, task: str, cursor: Cursor) -> _Found:
        is_final = self._has_ended(run, task)
        stored = await self._load(run, task)
        excerpt, records = (_EMPTY, []) if stored.journal is None else stored.journal.read(cursor)
        return _Found(excerpt, _encode(records), is_final, stored.may_lack_results)

    async def _load(self, run: Run, task: str) -> _Cached:
        manifest = self.journals.find_manifest(run, task)
        key = manifest.blob if manifest else f"{run.id} {self._has_ended(run, task)}"
        cached = self._cache.get(key)
        if cached is None or cached.expires_at < trio.current_time():
            cached = await self._find_journal(run, task, manifest)
            self._cache.put(key, cached)
        return cached

    async def _find_journal(self, run: Run, task: str, manifest: Artifact | None) -> _Cached:
        if manifest is not None:
            try:
                return _Cached(await self.journals.read_manifest(run, manifest), float("inf"))
            except TryLater as error:
                raise _explain_missing(self.journals.node, run, error) from None
        warnings: list[str] = []
        journal = await self.journals.restore(run, task, self.journals.open_saves(run, task, Cid("")), warnings.append)
        if warnings:
            journal = journal or Journal(Manifest(0, get_run_attempt(run), opened=()))
            journal.manifest.notices += warnings
        return _Cached(journal, trio.current_time() + SAVE_TTL_S, may_lack_results=bool(warnings))

    async def _read_segment(self, run: Run, segment: Blob, excerpt: Excerpt) -> bytes:
        content = BytesIO()
        async with aclosing(self.read_blob(run, segment.cid)) as chunks:
            async for chunk in chunks:
                if content.tell() > SEGMENT_BYTES_MAX:
                    raise BadMessage("a segment of results is too large")
                content.write(chunk)

        def read() -> bytes:
            return _encode(select_intact(read_segment_untrusted(content)[excerpt.skipped :], set(excerpt.archives)))

        return await trio.to_thread.run_sync(read)

    async def read_blob(self, run: Run, blob: Cid) -> AsyncGenerator[bytes]:
        try:
            async with aclosing(self.journals.run_blobs.read(blob, run.id, list_workers(run))) as chunks:
                async for chunk in chunks:
                    yield chunk
        except TryLater as error:
            raise _explain_missing(self.journals.node, run, error) from None

    async def locate(self, run: Run, blob: Cid) -> Path | None:
        """Return None if this machine has no space for the blob."""
        try:
            return await self.journals.run_blobs.locate(blob, run.id, list_workers(run))
        except TryLater as error:
            raise _explain_missing(self.journals.node, run, error) from None

    async def fetch(self, run: Run, blob: Cid) -> None:
        try:
            await self.journals.run_blobs.fetch(blob, run.id, list_workers(run))
        except TryLater as error:
            raise _explain_missing(self.journals.node, run, error) from None

    async def fetch_part(self, run: Run, task: str, blob: str) -> Path:
        """Return the file of a blob of an ended list. A job must not get any other blob by its CID."""
        journal = (await self._load(run, task)).journal
        if journal is None or blob not in journal.list_blobs():
            raise NotFound(f"the list {task} has no blob {blob}", "rerun all jobs")
        await self.fetch(run, Cid(blob))
        return await self.journals.run_blobs.blobs.materialize(Cid(blob))

    async def read_manifest(self, run: Run, task: str) -> Manifest:
        """The dispatcher must have left one. Also raise BadMessage."""
        journal = (await self._load(run, task)).journal
        assert journal is not None, "a manifest is a journal"
        return journal.manifest


def _encode(records: list[Record]) -> bytes:
    return b"".join(record.encode() for record in records)


def _explain_missing(node: Node, run: Run, error: TryLater) -> UserError:
    if node.members.lacks_privilege(node.me, "files") and not node.capacity.file_access.may_read_run(node.me, run):
        return NotAllowed(f"this machine {explain_missing_privilege('files')}", "run the command on another machine")
    return TryLater(
        f"some of the run's results are unavailable: {error.message}",
        f"start the machines that have them, or run it again: coterie rerun {run.id}",
    )
