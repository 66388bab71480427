"""Divides the items, uploads them, and builds the three jobs of a distributed map."""

from collections.abc import Sequence
from typing import Final

from coterie.cli.render.output import print_message
from coterie.engine.distributed.division import BATCHES_MAX, Division, MapLimits, divide, name_batch
from coterie.engine.distributed.stored_results import encode_items, name_items
from coterie.features.exec.invocation import STEP, name_inputs
from coterie.features.exec.options import Options
from coterie.features.exec.send.tree import append_to_source, open_zip
from coterie.features.exec.send.uploads import Uploads
from coterie.features.exec.send.workflow import CHECKOUT, PROGRAM, WorkflowBuilder
from coterie.generated.steps import PREPARE_ENGINE, SAVE_JOURNAL
from coterie_protocols.names import BATCH_SUFFIX, ITEMS_SUFFIX

SCHEDULED_ITEMS_DIR: Final = "coterie-exec-items"
"""Has the items in the source tree of a schedule, whose runs cannot start with artifacts."""


def upload_batches(
    uploads: Uploads, builder: WorkflowBuilder, options: Options, items: list[str], files: Sequence[str], slots: int
) -> str:
    """Return the workflow. `files` has the names of the items' files, if any."""
    division = _divide(len(items), slots, options)
    text = _build_workflow(builder, division)
    if options.cron:
        members = ((f"{SCHEDULED_ITEMS_DIR}/{name}", content) for name, content in encode_items(items, division))
        append_to_source(uploads.source, members)
        return text
    with open_zip(uploads.archive) as archive:
        for name, content in encode_items(items, division):
            archive.writestr(name, content)
    uploads.add_artifact(name_items(STEP), uploads.archive)
    for batch in range(len(division.sizes)) if files else ():
        uploads.tree.pack_files(uploads.archive, (files[index] for index in division.list_indexes(batch)))
        uploads.add_artifact(name_inputs(name_batch(batch)), uploads.archive)
    return text


def _divide(count: int, slots: int, options: Options) -> Division:
    limits = MapLimits(slots, BATCHES_MAX)
    division = divide(count, limits, options.jobs or 0, options.batch_size or 0, options.rate or 0.0)
    if options.batch_size and division.sizes[0] > options.batch_size:
        print_message(f"--batch-size is raised to {division.sizes[0]}, because a run has at most {BATCHES_MAX} batches")
    return division


def _build_workflow(builder: WorkflowBuilder, division: Division) -> str:
    count = {"id": "step", "run": f'echo total={sum(division.sizes)} >>"$GITHUB_OUTPUT"'}
    items = builder.build_job([count], "total")
    command = builder.build_command("batch ${{ matrix.batch }}")
    batches = builder.build_job([CHECKOUT, SAVE_JOURNAL, PREPARE_ENGINE, command], "progress")
    matrix = {"batch": list(map(name_batch, range(len(division.sizes))))}
    batches["strategy"] = {"fail-fast": False, "max-parallel": division.window, "matrix": matrix}
    if builder.crons:
        upload = {"name": name_items(STEP), "path": SCHEDULED_ITEMS_DIR}
        items["steps"] += CHECKOUT, {"uses": "actions/upload-artifact@v4", "with": upload}
        batches["needs"] = STEP + ITEMS_SUFFIX
    gather = builder.build_job(
        [PREPARE_ENGINE, {"id": "step", "name": "Count the results", "run": f"{PROGRAM} gather"}], "progress"
    )
    gather |= {"needs": [STEP + ITEMS_SUFFIX, STEP + BATCH_SUFFIX], "if": "!cancelled()"}
    return builder.encode({STEP + ITEMS_SUFFIX: items, STEP + BATCH_SUFFIX: batches, STEP: gather})
