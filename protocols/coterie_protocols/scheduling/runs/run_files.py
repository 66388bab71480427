"""Finds the artifacts and caches that the jobs of a run have produced, and the large blobs that a task will read."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from itertools import islice
from typing import Final, NamedTuple

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.placement import LARGE_INPUT_BYTES, LARGE_INPUTS_MAX, ExpectedRead, LargeInput
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State

EXAMINED_FILES_MAX: Final = 64
"""Every member matches each read of each task against this many large files, even for a fork's workflow."""


class RunFile(NamedTuple):
    """An artifact or a cache, with the header of the result that lists it."""

    name: str
    blob: Cid
    size_bytes: int
    header: Header
    is_cache: bool


def _iterate_large_files(run: Run, authority: Authority) -> Iterator[RunFile]:
    """Yield the large artifacts and caches of a run's accepted results."""
    for task in run.specs:
        if done := run.get_task_state(task, authority).done:
            for artifact in done.op.artifacts:
                if artifact.size_bytes >= LARGE_INPUT_BYTES:
                    yield RunFile(artifact.name, artifact.blob, artifact.size_bytes, done.header, is_cache=False)
            for cache in done.op.caches:
                if cache.size_bytes >= LARGE_INPUT_BYTES:
                    yield RunFile(cache.key, cache.blob, cache.size_bytes, done.header, is_cache=True)


def find_large_inputs(state: State, run: Run, task: str) -> dict[LargeInput, PeerId]:
    """Return the inputs that affect the placement of a task, each with the member that produced it.

    Only the artifacts and caches of the member with the most bytes count. Otherwise, members that each have a part
    would all wait for each other.
    """
    assert run.submission is not None, "only submitted runs have tasks"
    op, submitter = run.submission.op, run.submission.header.author
    reads = [read for read in op.reads if read.job == run.specs[task].job]
    produced = list(islice(_iterate_large_files(run, state.authority), EXAMINED_FILES_MAX)) if reads else []
    files = {file.blob: file for read in reads for file in _select_files(read, produced)}.values()
    by_holder = defaultdict[PeerId, list[LargeInput]](list)
    for file in files:
        by_holder[file.header.author].append(LargeInput(file.blob, file.size_bytes, task))
    if not any(file.is_cache for file in files):  # a new cache outdates the submitter's prediction
        for item in op.large_inputs:
            if item.task == task:
                by_holder[state.find_cache_author(item.blob) or submitter].append(item)
    holder = max(
        sorted(by_holder), key=lambda peer: sum(item.size_bytes for item in by_holder[peer]), default=submitter
    )
    shared = {item: submitter for item in op.large_inputs if not item.task}
    return shared | dict.fromkeys(by_holder[holder][:LARGE_INPUTS_MAX], holder)


def _select_files(read: ExpectedRead, files: Iterable[RunFile]) -> list[RunFile]:
    """Return the matching files, or nothing if the job reads only one of them and it is unknown which."""
    pattern, is_cache = read.pattern.replace("[", "[[]"), read.kind == "cache"
    matches = [file for file in files if file.is_cache == is_cache and fnmatchcase(file.name, pattern)]
    return matches if read.kind == "artifacts" or len(matches) == 1 else []
