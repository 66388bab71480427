"""What a run link shows of the API's views. Every field that is not listed here is emptied, including future ones."""

import codecs
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterable, Mapping
from dataclasses import fields
from typing import Any, Final

from coterie.cluster.overview.views import RunRow
from coterie.cluster.views import JobStepsView, MapView, RunView
from coterie.formats.lines import strip_control_characters

WITHHELD: Final = "this result was reused from a run whose links have been revoked"
_RUN_FIELDS: Final = "run status conclusion workflow event placement submitted_at ended_at finality is_trial is_debug"
_MAP_FIELDS: Final = "id status started_at needs total done failed rate remaining_s summary parts troubled_parts"
_ROW_FIELDS: Final = "run workflow repository branch tag commit head head_branch title actor pull_request"
_JOB_FIELDS: Final = "id job name status has_failed is_tolerated needs"
_RESULT_FIELDS: Final = "reason attempt started_at ended_at"
_STEP_FIELDS: Final = "number name outcome conclusion started_at ended_at reason annotations cause line_ranges"

Document = dict[str, object]


def show_run(run: RunView, withheld: Collection[str]) -> Document:
    jobs = [
        _keep(job, _JOB_FIELDS) | {"reason": WITHHELD}
        if job.id in withheld
        else _keep(job, _JOB_FIELDS, _RESULT_FIELDS)
        for job in run.jobs
    ]
    lists = (entry for entry in run.maps if entry.dispatcher and entry.dispatcher not in withheld)
    maps = [_show_list(entry, is_command=run.is_command) for entry in lists]
    return _keep(run, _RUN_FIELDS, "is_shadow is_command kind") | {"jobs": jobs, "maps": maps}


def _show_list(entry: MapView, *, is_command: bool) -> Document:
    """Show no more than the logs have: the errors, and the items of a command, but not those of a Python map."""
    item_fields = "number record text" if is_command else "number record"
    errors = [
        _keep(group, "error count") | {"examples": [_keep(item, item_fields) for item in group.examples]}
        for group in entry.errors
    ]
    return _keep(entry, _MAP_FIELDS, "dispatcher problem history") | {"errors": errors}


def show_row(row: RunRow) -> Document:
    return _keep(row, _ROW_FIELDS, "commit_url pull_request_url run_number is_rollback is_command kind")


def show_steps(jobs: Iterable[JobStepsView], withheld: Collection[str]) -> list[Document]:
    return [
        _keep(job, "id tests") | {"steps": [_keep(step, _STEP_FIELDS) | {"summary": ""} for step in job.steps]}
        for job in jobs
        if not any(is_part_of(job.id, other) for other in withheld)
    ]


async def show_log(chunks: AsyncIterator[bytes], bytes_max: int) -> AsyncGenerator[bytes]:
    """Yield up to `bytes_max` of a log, without the control characters that a terminal would interpret."""
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    async for chunk in chunks:
        yield strip_control_characters(decoder.decode(chunk[:bytes_max])).encode()
        if (bytes_max := bytes_max - len(chunk)) <= 0:
            return


def is_part_of(job: str, listed: str) -> bool:
    """Return whether `job` is the job `listed`, or one that it calls."""
    return job == listed or job.startswith(f"{listed} / ")


def _keep(view: Any, *names: str) -> Document:
    kept = " ".join(("schema", *names)).split()
    values = {field.name: getattr(view, field.name) for field in fields(view)}
    return {name: value if name in kept else _empty(value) for name, value in values.items()}


def _empty(value: object) -> object:
    return () if isinstance(value, tuple) else {} if isinstance(value, Mapping) else None
