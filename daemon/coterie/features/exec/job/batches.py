"""Runs the command for each item of a batch.

Standard output and the output directories are in the job's state, and an item's line in the journal follows them. Each
save therefore has the output of all items that it counts as finished.
"""

import os
import shutil
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

import anyio

from coterie.engine.distributed.batches import Batch, open_batch, recover_lost_batches, write_progress
from coterie.engine.distributed.division import PARALLEL_MAX, name_batch
from coterie.engine.distributed.stored_results import ItemRow, StoredMap, name_files, name_journal
from coterie.engine.functions.archives import open_job_archives
from coterie.engine.model import StepSpec
from coterie.features.exec.invocation import STDOUT_MEMBER, STEP, name_inputs
from coterie.features.exec.job.capture import FileCapture
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.files import extract_inputs
from coterie.features.exec.job.launcher import Exit, Launcher
from coterie.features.exec.job.running_command import CHECK_INTERVAL_S
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.formats.file_archive import FILES_DIR
from coterie.formats.map_progress import BatchProgress
from coterie.formats.retry_delays import compute_retry_delay
from coterie.generated.runner_socket import ask_runner
from coterie.generated.steps import STATE_DIR
from coterie_protocols.errors import UserError


def run_batch(launcher: Launcher, number: int, temporary: Path, output: Path) -> int:
    outbox = temporary / STATE_DIR / name_files(name_journal(STEP, number))
    (outbox / STDOUT_MEMBER).parent.mkdir(parents=True, exist_ok=True)
    links = [_link_output(launcher.directory / name, outbox / FILES_DIR / name) for name in launcher.invocation.outputs]

    async def run(stdout: IO[bytes]) -> BatchProgress:
        stored = StoredMap(open_job_archives(temporary), STEP)
        async with open_batch(stored, number, int(os.environ["COTERIE_ATTEMPT"]), temporary, output) as batch:
            if launcher.invocation.has_input_files:
                extract_inputs(name_inputs(name_batch(number)))
            launcher.set_up()
            await _ItemRunner(launcher, batch, stdout, links, temporary).run_all()
        return batch.journal.progress

    with (outbox / STDOUT_MEMBER).open("ab") as stdout:
        progress = anyio.run(run, stdout)
    _require_plain_files(outbox / FILES_DIR)
    return 1 if progress.failed or launcher.is_stopping else 0


def _link_output(link: Path, target: Path) -> Path:
    target.mkdir(parents=True, exist_ok=True)
    link.parent.mkdir(parents=True, exist_ok=True)
    link.symlink_to(target)
    return link


def _require_plain_files(top: Path) -> None:
    """Raise UserError for what would otherwise be left out silently."""
    if top.exists() and not top.is_dir():
        raise UserError(f"{top.name} was not returned, because it is no longer a directory", "write files into it")
    for path in chain([top], top.rglob("*")):
        if path.is_dir() and not os.access(path, os.R_OK | os.X_OK):
            raise UserError(f"the directory {path.name} was not returned, because it is unreadable", "change its mode")
        if path != top and path.is_symlink() and not path.is_file():
            raise UserError(f"the link {path.relative_to(top)} was not returned", "write a copy instead")


@dataclass(frozen=True, slots=True)
class _ItemRunner:
    launcher: Launcher
    batch: Batch
    stdout: IO[bytes]
    links: list[Path]
    temporary: Path

    async def run_all(self) -> None:
        items = iter(self.batch.pending.items())
        anyio.to_thread.current_default_thread_limiter().total_tokens += PARALLEL_MAX
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._cancel_when_stopping, tasks.cancel_scope)
            async with anyio.create_task_group() as workers:
                for _ in range(min(self.batch.parallelism, PARALLEL_MAX)):
                    workers.start_soon(self._work, items)
            tasks.cancel_scope.cancel()

    async def _cancel_when_stopping(self, scope: anyio.CancelScope) -> None:
        while not self.launcher.is_stopping:  # noqa: ASYNC110 - a signal handler sets it
            await anyio.sleep(CHECK_INTERVAL_S)
        scope.cancel()

    async def _work(self, items: Iterator[tuple[int, str]]) -> None:
        with TemporaryFile(dir=self.temporary) as scratch:
            for index, item in items:
                ended = await self._try(item, scratch)
                if self.launcher.is_stopping:  # an interrupted command can exit with 0
                    return
                self._record(index, item, ended, scratch)

    async def _try(self, item: str, scratch: IO[bytes]) -> Exit:
        invocation = self.launcher.invocation
        arguments = Template(invocation.arguments, ItemKind.BATCHED_LINE).fill(item, 0).arguments
        failures = 0
        while True:
            if invocation.rate:
                await self.batch.pacer.wait(StepSpec(STEP, "shell", rate=invocation.rate))
            ended = await anyio.to_thread.run_sync(self.launcher.run, arguments, FileCapture(scratch))
            failures += 1
            if not ended.code or failures > invocation.retries:
                return ended
            await anyio.sleep(compute_retry_delay(failures))

    def _record(self, index: int, item: str, ended: Exit, scratch: IO[bytes]) -> None:
        for link in self.links:
            if not link.is_symlink() or not link.is_dir():
                raise UserError(f"the command has removed its output directory {link.name}", "only write files into it")
        if ended.code:
            write_log(f"Failed: {item}: {ended.error}")
            row = ItemRow(index, "failed", error=ended.error)
        else:
            row = ItemRow(index, "completed", [self.stdout.tell(), scratch.tell()])
            scratch.seek(0)
            shutil.copyfileobj(scratch, self.stdout)
            self.stdout.flush()
        self.batch.journal.record(row, item)
        self.batch.journal.flush()


def gather(temporary: Path, output: Path) -> int:
    stored = StoredMap(open_job_archives(temporary), STEP)
    recover_lost_batches(stored, temporary)
    states = Counter(row.state for row in stored.read_rows(set(ask_runner("list"))))
    write_progress(output, BatchProgress(states["completed"], states["failed"]))
    if states["completed"] < states.total():
        raise UserError(
            f"of {states.total()} items, {states['failed']} failed and {states['unfinished']} did not finish"
        )
    return 0
