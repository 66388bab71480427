"""Converts a scheduled list of `coterie exec`."""

import json
import shutil
import tarfile
from io import BytesIO
from math import ceil
from pathlib import Path, PurePosixPath
from typing import Any, Final
from zipfile import ZIP_DEFLATED, ZipFile

from coterie.features.exec.invocation import INVOCATION_VARIABLE, STEP, Invocation
from coterie.features.exec.send.lists.submission import build_workflow
from coterie.features.exec.send.tree import append_to_source
from coterie.features.exec.send.workflow import WorkflowBuilder
from coterie.formats.generated_steps import PROJECT_VARIABLE
from coterie.lists.batches import DIVISION_MEMBER, name_items_member
from coterie.lists.pilots import Fleet
from coterie.lists.plan import GROUP_ITEMS_MAX, SCHEDULED_ARCHIVE, Item, Plan, write_items, write_plan
from coterie_protocols.names import BATCH_SUFFIX
from coterie_protocols.resources import parse_request

_ITEMS_DIR: Final = PurePosixPath("coterie-exec-items")


def convert_command(document: dict[str, Any], machines: int, source: Path, converted_source: Path) -> str:
    """Return the workflow for the queue, and write a copy of the source tree that also has its list. This blocks."""
    job = document["jobs"][STEP + BATCH_SUFFIX]
    secrets = dict(job["steps"][-1]["env"])
    encoded = secrets.pop(INVOCATION_VARIABLE)
    invocation = Invocation.decode(encoded)._replace(has_basic_placeholders=True)
    labels = job["runs-on"][1:-1]  # the builder adds the first and the last
    division, items = _read_items(source)
    # With resource labels, each concurrent batch had its own reservation.
    fleet = Fleet(machines, division["window"], reserves=bool(parse_request(labels)))
    group_size = _choose_group_size(division["sizes"], division["max_parallel"]) if invocation.outputs else 0
    plan = Plan(
        total=len(items),
        jobs=division["max_parallel"],
        rate=json.loads(encoded)["rate"],
        retries=invocation.retries,
        batch_size=group_size,
        is_grouped=group_size > 1,
        reservations=fleet.reservations,
        has_outputs=bool(invocation.outputs),
    )
    shutil.copyfile(source, converted_source)
    append_to_source(converted_source, [(SCHEDULED_ARCHIVE, _encode_list(plan, items))])
    crons = [schedule["cron"] for schedule in document["on"]["schedule"]]
    project = job.get("env", {}).get(PROJECT_VARIABLE, "")
    builder = WorkflowBuilder(invocation, labels, list(secrets), document["name"], crons, project)
    return build_workflow(builder, plan, fleet, is_crawl=False, may_dispatch_anywhere=True)


def _read_items(source: Path) -> tuple[dict[str, Any], list[str]]:
    with tarfile.open(source, "r:") as tar:

        def read(name: str) -> Any:
            file = tar.extractfile(str(_ITEMS_DIR / name))
            if file is None:
                raise KeyError(name)
            return json.load(file)

        division = read(DIVISION_MEMBER)
        numbers = range(1, len(division["sizes"]) + 1)
        return division, [item for number in numbers for item in read(name_items_member(number))]


def _choose_group_size(sizes: list[int], jobs: int) -> int:
    """Return how many items share an output directory, as those of a batch did.

    Equal batches, as from `--batch-size`, become the same groups. Otherwise, the user has not chosen the division. The
    items of a group run in sequence, so there are then at least as many groups as `jobs`.
    """
    are_equal = len(set(sizes[:-1])) <= 1
    size = sizes[0] if are_equal else ceil(sum(sizes) / max(len(sizes), jobs))
    return min(size, GROUP_ITEMS_MAX)


def _encode_list(plan: Plan, items: list[str]) -> bytes:
    content = BytesIO()
    with ZipFile(content, "w", ZIP_DEFLATED, compresslevel=1) as archive:
        write_items(archive, map(Item, items))
        write_plan(archive, plan)
    return content.getvalue()
