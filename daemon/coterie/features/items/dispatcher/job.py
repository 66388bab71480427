"""Runs one attempt of a dispatcher, from the journal that it restores to its result."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryFile
from typing import IO, Final

import trio

from coterie.cluster.repair.early_copies import copy_artifact
from coterie.cluster.repair.exchange import RepairClient
from coterie.features.items.dispatcher.crew import Crew
from coterie.features.items.dispatcher.dispatcher import Dispatcher
from coterie.features.items.dispatcher.item_list import ItemList, extract_scheduled_archive
from coterie.features.items.journal.committer import Committer
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.manifest import Manifest
from coterie.features.items.journal.stored import StoredJournals
from coterie.features.items.plan import Plan, name_list, name_manifest
from coterie.features.items.service import ItemsService
from coterie.formats.map_progress import BatchProgress
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.system.disk import translate_disk_errors
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import TaskResult

LAST_COMMIT_S_MAX: Final = 10.0
"""How long a dispatcher that is being stopped tries to keep the results that it has accepted."""


@dataclass(frozen=True, slots=True)
class DispatcherJobs:
    """`publish` shares a dispatcher's progress, and `scratch` is a directory for temporary files."""

    service: ItemsService
    journals: StoredJournals
    repair: RepairClient
    publish: Callable[[StartTask, BatchProgress], None]
    scratch: Path

    async def run(self, task: StartTask, log: LogWriter, store: ArtifactStore) -> TaskResult:
        """Raise UserError if another machine should continue."""
        run = self.journals.node.runs.get(task.run)
        if run is None:
            raise TryLater("the run is no longer known")
        try:
            with translate_disk_errors(self.scratch), TemporaryFile(dir=self.scratch) as file:
                items = await self._load_items(task, store, file)
                return await _Attempt(self, run, task, items, log, store).run()
        except BadMessage as error:
            return TaskResult("failure", reason=f"cannot read the list: {error}")

    async def _load_items(self, task: StartTask, store: ArtifactStore, file: IO[bytes]) -> ItemList:
        name = name_list(task.task)
        if not store.has_artifact(name) and task.source is not None:
            with NamedTemporaryFile(dir=self.scratch, prefix="upload-") as archive:
                await trio.to_thread.run_sync(extract_scheduled_archive, await store.fetch(task.source), archive)
                blob = await trio.to_thread.run_sync(store.put_file, Path(archive.name))
                store.add_artifact(Artifact(name, blob, archive.tell()))
        artifact = next((artifact for artifact in store.list_artifacts() if artifact.name == name), None)
        if artifact is None:
            raise BadMessage("the run has no items")
        return await trio.to_thread.run_sync(ItemList, await store.fetch(artifact.blob), file)


@dataclass(slots=True)
class _Attempt:
    jobs: DispatcherJobs
    known_run: Run
    task: StartTask
    items: ItemList
    log: LogWriter
    store: ArtifactStore

    async def run(self) -> TaskResult:
        committer = await self._restore()
        publish = partial(self._publish, committer.journal.manifest.done + committer.journal.manifest.failed)
        crew = Crew(self.jobs.journals.node, self.known_run, self.task.task)
        dispatcher = Dispatcher(self.task, self.items, committer, crew, publish)
        publish(committer.journal)
        try:
            with self.jobs.service.serve(self.task.claim, dispatcher):
                await dispatcher.run()
                await self._store_manifest(committer)
        except BaseException:  # also a cancellation: the pilots may stop too, and then have no copy of the last results
            with trio.move_on_after(LAST_COMMIT_S_MAX) as limit:
                limit.shield = True
                await self._keep_results(committer)
            publish(committer.committed)
            raise
        for notice in committer.journal.manifest.notices:
            self.log.handle_line(f"##[warning]{notice}")
        reason = dispatcher.problem or _judge(self.items.plan, committer.journal.manifest)
        self.log.handle_line(reason or "All items have their results.")
        outputs = {"progress": json.dumps(asdict(publish(committer.journal))), "problem": dispatcher.problem}
        outputs = {name: value for name, value in outputs.items() if value}
        return TaskResult("failure" if reason else "success", outputs, reason=reason)

    async def _restore(self) -> Committer:
        journals = self.jobs.journals
        saves = journals.open_saves(self.known_run, self.task.task, self.task.claim)
        warnings: list[str] = []
        journal = await journals.restore(self.known_run, self.task.task, saves, warnings.append)
        if journal is None or journal.manifest.total != self.items.plan.total:
            journal = Journal(Manifest(self.items.plan.total, self.task.run_attempt))
        # Only a user's rerun gives up on results. During a failover, their holders may just be restarting.
        is_rerun = journal.manifest.run_attempt != self.task.run_attempt
        if is_rerun and (lost := await journals.run_blobs.find_missing(journal.list_blobs())):
            warnings.append("no machine that is online has some of the earlier results, so their items run again")
            journal.drop(lost)
        journal.take_over(self.task.claim, self.task.run_attempt)
        for warning in warnings:
            journal.add_notice(warning)
        self.log.handle_line(f"{journal.manifest.done:,} of {journal.manifest.total:,} items have already succeeded.")
        return Committer(self.task, journal, saves, journals.run_blobs, self.jobs.scratch)

    def _publish(self, restored: int, journal: Journal) -> BatchProgress:
        manifest = journal.manifest
        progress = BatchProgress(manifest.done, manifest.failed, restored, tuple(manifest.failures), manifest.total)
        self.jobs.publish(self.task, progress)
        return progress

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


def _judge(plan: Plan, manifest: Manifest) -> str:
    """Return why the list has failed, or an empty string."""
    unfinished = manifest.total - manifest.done - manifest.failed
    if not unfinished and manifest.failed <= (plan.failures_max or 0):
        return ""
    return f"of {manifest.total} items, {manifest.failed} failed and {unfinished} did not finish"
