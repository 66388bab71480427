"""What every batch does around its items, whether they are steps or commands. See SPEC.md section 7.11."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import anyio

from coterie.engine.distributed.batch_journal import BatchJournal
from coterie.engine.distributed.division import name_batch
from coterie.engine.distributed.stored_results import JOURNAL_MEMBER, StoredMap, name_files, name_journal
from coterie.engine.executor.pacing import Pacer
from coterie.engine.functions.archives import create_artifact, store_files
from coterie.formats.map_progress import REPORT_INTERVAL_S, BatchProgress
from coterie.generated.runner_commands import write_outputs
from coterie.generated.runner_socket import ask_runner
from coterie.generated.steps import STATE_DIR

MASKED_CHARS_MAX: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class Batch:
    """`pending` has the items that no earlier attempt has completed, by index."""

    pending: dict[int, Any]
    journal: BatchJournal
    parallelism: int
    pacer: Pacer


@asynccontextmanager
async def open_batch(
    stored: StoredMap, number: int, attempt: int, temporary: Path, output: Path
) -> AsyncGenerator[Batch]:
    """Report the batch's progress meanwhile, and then store its results. `output` is the file of the step's outputs."""
    division = stored.read_division()
    items = zip(division.list_indexes(number), stored.read_items(number), strict=True)
    # A job that takes another's place waits for a whole turn, because that one may have just started an item.
    first_turn = min(number, division.window) if attempt == 1 else division.window
    pacer = Pacer(division.window, first_turn, is_batch=True)
    with closing(BatchJournal(temporary / STATE_DIR / JOURNAL_MEMBER, mask_text)) as journal:
        pending = {index: item for index, item in items if index not in journal.restored}
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(_report_progress, journal)
                yield Batch(pending, journal, division.compute_parallelism(number), pacer)
                tasks.cancel_scope.cancel()
        finally:  # a cancelled batch also delivers its finished items
            _store_batch(temporary / STATE_DIR, name_journal(stored.step, number))
            write_progress(output, journal.progress)


def _store_batch(state: Path, name: str) -> None:
    store_files(state / name_files(name))  # first, because the journal refers to them
    with create_artifact(name) as archive:
        archive.write(state / JOURNAL_MEMBER, JOURNAL_MEMBER)


def write_progress(output: Path, progress: BatchProgress) -> None:
    write_outputs(output, {"progress": json.dumps(asdict(progress), ensure_ascii=False)})


def mask_text(text: str) -> str:
    """The runner shortens the text. It gets more than it keeps, so that it recognizes a secret at the cut."""
    start = text[: 4 * MASKED_CHARS_MAX].encode(errors="backslashreplace").decode()
    return str(ask_runner("mask", text=start, chars_max=MASKED_CHARS_MAX))


async def _report_progress(journal: BatchJournal) -> None:
    while True:
        await anyio.to_thread.run_sync(partial(ask_runner, "report", progress=asdict(journal.progress)))
        await anyio.sleep(REPORT_INTERVAL_S)


def recover_lost_batches(stored: StoredMap, temporary: Path) -> None:
    """Store the last save of each batch that has ended without its artifact, so that its results can be read."""
    artifacts = set(ask_runner("list"))
    for batch in range(len(stored.read_division().sizes)):
        name = name_journal(stored.step, batch)
        if name not in artifacts:
            state = temporary / ask_runner("recover", name=name_batch(batch))
            if (state / JOURNAL_MEMBER).exists():
                _store_batch(state, name)
