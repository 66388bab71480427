"""Runs one attempt of a dispatcher, from the journal that it restores to its result."""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

import trio

from coterie.actions.runner.jobs.feature_actions import OpenNamedDirectory
from coterie.cluster.repair.early_copies import copy_artifact
from coterie.cluster.repair.exchange import RepairClient
from coterie.features.items.dispatcher.crew import Crew
from coterie.features.items.dispatcher.dispatcher import Dispatcher
from coterie.features.items.dispatcher.item_list import ItemList, extract_scheduled_archive, open_item_list_files
from coterie.features.items.dispatcher.progress import add_activity, describe_results
from coterie.features.items.dispatcher.scheduled_record import ScheduledRecord
from coterie.features.items.dispatcher.verdict import explain_failure
from coterie.features.items.journal.committer import Committer
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.manifest import Blob, Manifest
from coterie.features.items.journal.stored import StoredJournals, list_workers
from coterie.features.items.service import ItemsService
from coterie.formats.generated_steps import LANES_OUTPUT
from coterie.formats.map_progress import BatchProgress
from coterie.lists.plan import name_list, name_manifest, name_rest
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.sandbox.untrusted_files import create_temporary_tree
from coterie.system.disk import translate_disk_errors
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.names import OUTPUT_CHARS_MAX, Cid
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import TaskResult

LAST_COMMIT_S_MAX: Final = 10.0
"""How long a dispatcher that is being stopped tries to keep the results that it has accepted."""


class _NoRoom(Exception):
    """A run has not started, because this machine could not keep its results until their delivery."""


@dataclass(frozen=True, slots=True)
class DispatcherJobs:
    """`publish` shares a dispatcher's progress, and `scratch` is a directory for temporary files."""

    service: ItemsService
    journals: StoredJournals
    repair: RepairClient
    publish: Callable[[StartTask, BatchProgress], None]
    scratch: Path
    open_state: OpenNamedDirectory
    explain_lack_of_room: Callable[[], Awaitable[str]]

    async def run(self, task: StartTask, log: LogWriter, store: ArtifactStore) -> TaskResult:
        """Raise UserError if another machine should continue."""
        run = self.journals.node.runs.get(task.run)
        if run is None:
            raise TryLater("the run is no longer known")
        if not all(need.outputs.get(LANES_OUTPUT) for need in task.needs.values()):
            return TaskResult("skipped", reason="there are no items")
        try:
            with translate_disk_errors(self.scratch), ExitStack() as files:
                list_blob = await self._find_list(task, store)
                items = await self.read_items(await store.fetch(list_blob), files)
                return await _Attempt(self, run, task, list_blob, items, log, store, files).run()
        except BadMessage as error:
            return TaskResult("failure", reason=f"cannot read the list: {error}")
        except _NoRoom as error:
            return TaskResult("failure", {"problem": str(error)}, reason=str(error))

    async def read_items(self, archive: Path, files: ExitStack) -> ItemList:
        return await trio.to_thread.run_sync(
            ItemList, archive, *files.enter_context(open_item_list_files(self.scratch))
        )

    async def _find_list(self, task: StartTask, store: ArtifactStore) -> Cid:
        name = name_list(task.task)
        if not store.has_artifact(name) and task.source is not None:
            with NamedTemporaryFile(dir=self.scratch, prefix="upload-") as archive:
                await trio.to_thread.run_sync(extract_scheduled_archive, await store.fetch(task.source), archive)
                blob = await trio.to_thread.run_sync(store.put_file, Path(archive.name))
                store.add_artifact(Artifact(name, blob, archive.tell()))
        artifact = next((artifact for artifact in store.list_artifacts() if artifact.name == name), None)
        if artifact is None:
            raise BadMessage("the run has no items")
        return artifact.blob


@dataclass(slots=True)
class _Attempt:
    jobs: DispatcherJobs
    known_run: Run
    task: StartTask
    list_blob: Cid
    items: ItemList
    log: LogWriter
    store: ArtifactStore
    files: ExitStack
    record: ScheduledRecord | None = None

    async def run(self) -> TaskResult:
        committer = await self._restore()
        hosts = None
        if self.items.plan.host_rate:
            hosts = await trio.to_thread.run_sync(self.items.index_hosts, bytes(committer.journal.find_finished()))
        restored = committer.journal.manifest.done + committer.journal.manifest.failed
        crew = Crew(self.jobs.journals.node, self.known_run, self.task.task)

        def publish() -> None:
            progress = describe_results(committer.committed.manifest, restored)
            self.jobs.publish(self.task, add_activity(progress, crew, dispatcher.ledger, self.items))

        dispatcher = Dispatcher(self.task, self.items, hosts, committer, crew, publish)
        publish()
        try:
            with self.jobs.service.serve(self.task.claim, dispatcher):
                await dispatcher.run()
                await self._store_manifest(committer)
        except BaseException:  # also a cancellation: the pilots may stop too, and then have no copy of the last results
            with trio.move_on_after(LAST_COMMIT_S_MAX) as limit:
                limit.shield = True
                await self._keep_results(committer)
            self.jobs.publish(self.task, describe_results(committer.committed.manifest, restored))
            raise
        if self.record is not None:
            await committer.commit()  # if the state is unavailable, a successor must find all results
            await self.record.end(committer.journal)
        for notice in committer.journal.manifest.notices:
            self.log.handle_line(f"##[warning]{notice}")
        reason = dispatcher.problem or explain_failure(self.items.plan, committer.journal.manifest)
        self.log.handle_line(reason or "All items have their results.")
        progress = describe_results(committer.journal.manifest, restored)
        self.jobs.publish(self.task, progress)
        outputs = {"progress": progress.encode_output(OUTPUT_CHARS_MAX), "problem": dispatcher.problem}
        outputs = {name: value for name, value in outputs.items() if value}
        return TaskResult("failure" if reason else "success", outputs, reason=reason)

    async def _restore(self) -> Committer:
        journals = self.jobs.journals
        saves = journals.open_saves(self.known_run, self.task.task, self.task.claim)
        warnings: list[str] = []
        journal = await journals.restore(self.known_run, self.task.task, saves, warnings.append)
        if journal is not None and journal.manifest.list_blob != self.list_blob:
            journal = None
        if journal is not None and journal.manifest.run_attempt != self.task.run_attempt:
            journal = await self._drop_lost(journal, warnings.append)
        if journal is None and journals.node.runs.awaits_delivery(self.known_run):
            await self._require_room()
        rest = await self._apply_record(journal, warnings.append) if self.items.plan.record_state else None
        plan = self.items.plan
        if journal is None or journal.manifest.total - journal.manifest.added != plan.total:
            manifest = Manifest(
                plan.total,
                self.task.run_attempt,
                listed=plan.total - plan.pending,
                has_json_items=plan.has_json_items,
                has_outputs=plan.has_outputs,
                opened=(),
                version=plan.version,
            )
            journal = Journal(replace(manifest, skipped=plan.skipped, items=rest, list_blob=self.list_blob))
        await self._restore_added(journal)
        journal.take_over(self.task.claim, self.task.run_attempt)
        for warning in warnings:
            journal.add_notice(warning)
        self.log.handle_line(f"{journal.manifest.done:,} of {journal.manifest.total:,} items have already succeeded.")
        return Committer(self.task, journal, saves, journals.run_blobs, self.jobs.scratch)

    async def _require_room(self) -> None:
        if problem := await self.jobs.explain_lack_of_room():
            self.log.handle_line(f"##[error]{problem}")
            raise _NoRoom(problem)

    async def _drop_lost(self, journal: Journal, warn: Callable[[str], None]) -> Journal | None:
        """Only a user's rerun gives up on results. During a failover, their holders may just be restarting.

        Return None if the list itself is lost in part, because the later items would get other positions.
        """
        manifest = journal.manifest
        list_blobs = [segment.blob.cid for segment in manifest.segments if segment.adds]
        list_blobs += [manifest.items.cid] if manifest.items else []
        lost = await self.jobs.journals.run_blobs.find_missing(list({*journal.list_blobs(), *list_blobs}))
        if lost:
            warn("no machine that is online has some of the earlier results, so their items run again")
            journal.drop(lost)
        return None if any(blob in lost for blob in list_blobs) else journal

    async def _apply_record(self, journal: Journal | None, warn: Callable[[str], None]) -> Blob:
        """Replace the items by those that the schedule's record lacks, or lacked when the journal began."""
        jobs = self.jobs
        run_blobs = jobs.journals.run_blobs
        directory = self.files.enter_context(create_temporary_tree(jobs.scratch, "upload-")) / "state"
        state = jobs.open_state(self.task, self.items.plan.record_state, directory, self.log.handle_line)
        recipe = self.items.recipe
        self.record = ScheduledRecord(jobs.journals, self.known_run, self.task.task, state, directory, recipe)
        await self.record.begin(warn)
        rest = journal.manifest.items if journal is not None else None
        if rest is None:
            with NamedTemporaryFile(dir=jobs.scratch, prefix="upload-") as file:
                await trio.to_thread.run_sync(self.record.write_rest, self.items, file)
                rest = Blob(await run_blobs.store(Path(file.name), self.task.run, self.task.account), file.tell())
            await run_blobs.copy(rest.cid, self.task.run)
        await run_blobs.fetch(rest.cid, self.task.run, list_workers(self.known_run))
        self.items = await jobs.read_items(await run_blobs.blobs.materialize(rest.cid), self.files)
        self.store.add_artifact(Artifact(name_rest(self.task.task), rest.cid, rest.size))
        self.log.handle_line(f"{self.items.plan.skipped:,} items are skipped, because earlier runs have done them.")
        return rest

    async def _restore_added(self, journal: Journal) -> None:
        for segment in journal.manifest.segments:
            for row in await self.jobs.journals.read_rows(self.known_run, segment) if segment.adds else ():
                self.items.restore(row.added)
        for row, _ in journal.tail:
            self.items.restore(row.added)
        if len(self.items) != journal.manifest.total:
            raise BadMessage("its journal lacks some of the added items")

    async def _keep_results(self, committer: Committer) -> None:
        """A cancelled job has a result, which can list a manifest. Any other leaves a save to its successor."""
        runs = self.jobs.journals.node.runs
        claim = runs.get_task_state(self.known_run, self.task.task).claim
        if claim is None or claim.cid != self.task.claim:
            return
        if runs.get_task(self.known_run, self.task.task).status is None:
            await committer.commit()
        else:
            await self._store_manifest(committer)

    async def _store_manifest(self, committer: Committer) -> None:
        """All blobs are copied before the result names them, or a finished run could lose its output."""
        await committer.seal()
        with NamedTemporaryFile(dir=self.jobs.scratch, prefix="upload-") as file:
            file.write(committer.journal.manifest.encode_artifact())
            file.flush()
            blob = await trio.to_thread.run_sync(self.store.put_file, Path(file.name))
            artifact = Artifact(name_manifest(self.task.task), blob, file.tell())
        await copy_artifact(self.jobs.repair, artifact, (), once=True)
        self.store.add_artifact(artifact)
        committer.committed = committer.journal.copy()
