"""Keeps the `--done` record of a schedule, which is a named state. See SPEC.md section 7.16.

A run notes in the record that it has begun before it starts any item, and adds its results when it ends. If it cannot,
as after a cancellation, the next run finds the note, and adds the results that the run had committed.
"""

import zlib
from collections.abc import Callable
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import IO
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

import trio

from coterie.actions.runner.jobs.feature_actions import NamedDirectory
from coterie.features.items.dispatcher.item_list import ItemList
from coterie.features.items.done_record import STATE_FILE, DoneRecord, encode_line
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.stored import StoredJournals, list_workers
from coterie.features.items.recipe import Recipe
from coterie.features.items.review import Review, adopt_results
from coterie.lists.plan import Item, write_items, write_known_keys, write_plan
from coterie_protocols.errors import BadMessage, TryLater, UserError
from coterie_protocols.names import RUN_CHARS_SHOWN, Cid, RunId
from coterie_protocols.scheduling.runs.run import Run


class ScheduledRecord:
    """`state` is restored to `directory`. The methods raise UserError, BadMessage or OSError."""

    def __init__(
        self,
        journals: StoredJournals,
        run: Run,
        task: str,
        state: NamedDirectory,
        directory: Path,
        recipe: Recipe | None,
    ) -> None:
        self._recipe = recipe
        self._journals = journals
        self._run = run
        self._task = task
        self._state = state
        self._path = directory / STATE_FILE
        self._record = DoneRecord()

    async def begin(self, warn: Callable[[str], None]) -> None:
        await self._state.restore()
        self._record = await trio.to_thread.run_sync(self._read)
        for run_id in [run_id for run_id in self._record.open_runs if run_id != self._run.id]:
            try:
                await self._add_earlier_run(RunId(run_id), warn)
            except (TryLater, BadMessage) as error:
                warn(f"the items of run {run_id[:RUN_CHARS_SHOWN]} run again, because its results are lost: {error}")
            self._append(encode_line(ended=run_id))
        recipe = self._recipe
        if recipe is not None:
            self._append(adopt_results(self._record, recipe))
        self._append(self._record.write(begun=self._run.id, recipe=recipe.name if recipe else ""))
        await self._state.save()

    def _read(self) -> DoneRecord:
        if self._path.is_symlink() or (self._path.exists() and not self._path.is_file()):
            raise BadMessage(f"{STATE_FILE} in its state is not a file")  # a link could lead to the daemon's own
        with self._path.open("a+b") as file:
            try:
                return DoneRecord.read(file, f"{STATE_FILE} in its state")
            except UserError as error:
                raise BadMessage(error.message) from None

    def _append(self, lines: bytes) -> None:
        with self._path.open("ab") as file:
            file.write(lines)

    async def _add_earlier_run(self, run_id: RunId, warn: Callable[[str], None]) -> None:
        run = self._journals.node.runs.get(run_id)
        if run is None or self._task not in run.specs:
            raise TryLater("it has expired")
        if (manifest := self._journals.find_manifest(run, self._task)) is not None:
            await self._add_results(run, await self._journals.read_manifest(run, manifest))
            return
        saves = self._journals.open_saves(run, self._task, Cid(""))
        if (journal := await self._journals.restore(run, self._task, saves, warn)) is not None:
            await self._add_results(run, journal)

    async def _add_results(self, run: Run, journal: Journal) -> None:
        recipe = await self._find_recipe(run, journal)
        if recipe is not None:
            self._append(self._record.add_dependencies(recipe, journal.opened))
        for segment in journal.manifest.segments:
            rows = await self._journals.read_rows(run, segment)
            self._append(b"".join(self._record.add_result(row, "", (), recipe) for row in rows))
        self._append(b"".join(self._record.add_result(row, "", (), recipe) for row, _ in journal.tail))

    async def _find_recipe(self, run: Run, journal: Journal) -> Recipe | None:
        """An earlier run has another one if the schedule has been registered again since."""
        name = self._record.open_runs.get(run.id, "")
        if self._recipe is not None and name == self._recipe.name:
            return self._recipe
        if not name or journal.manifest.items is None:
            return None
        blob = journal.manifest.items.cid
        await self._journals.run_blobs.fetch(blob, run.id, list_workers(run))
        return await trio.to_thread.run_sync(_read_recipe, await self._journals.run_blobs.blobs.materialize(blob))

    async def end(self, journal: Journal) -> None:
        """The journal must be committed."""
        await self._add_results(self._run, journal)
        self._append(encode_line(ended=self._run.id))
        await self._state.save_final()

    def write_rest(self, items: ItemList, file: IO[bytes]) -> None:
        """Write the archive of the list without its finished items, as a client does. This blocks.

        The user has decided about stale results at the registration.
        """
        keys = [bytes.fromhex(item.key) for item in items]
        review = Review(self._record, keys, items.plan, self._recipe)
        if self._recipe is not None and self._recipe.keeps_stale:
            self._append(review.keep())
        rest = review.plan_rest()
        selected = (
            Item.decode(items.read(position))._replace(shift=position - number)
            for number, position in enumerate(rest.positions)
        )
        with ZipFile(file, "w", ZIP_DEFLATED, compresslevel=1) as archive:
            write_items(archive, chain(selected, rest.pending))
            write_known_keys(archive, review.iter_known_keys())
            write_plan(archive, rest.plan)
            if self._recipe is not None:
                replace(self._recipe, repeats=rest.repeats).write(archive)
        file.flush()


def _read_recipe(path: Path) -> Recipe | None:
    try:
        with ZipFile(path) as archive:
            return Recipe.read_untrusted(archive)
    except (BadZipFile, zlib.error, EOFError) as error:
        raise BadMessage(f"its list is malformed: {error}") from None
