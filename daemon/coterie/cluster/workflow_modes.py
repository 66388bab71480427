"""Which workflows of an added repository run on the coterie, and how. The modes are notes, keyed by file name."""

import hashlib
from collections.abc import Mapping
from typing import Final, Literal, cast, get_args

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.node.interface import Node
from coterie_protocols.errors import NotAllowed
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.scheduling.runs.run import Run

Mode = Literal["run", "moved", "shadow", "off"]
"""A `moved` workflow runs like any other, but reports under the names that the forge's own Actions used."""
MODES: Final = "workflows"
"""The subject of the topic."""
ACKNOWLEDGED: Final = "workflows-acknowledged"
"""The subject of the topic in which each member with access records the digest of the modes that it applies."""
UNDO: Final = "undo"
"""The subject of the topic that records what a move changes, before it does."""
UNFINISHED_PREFIX: Final = "unfinished/"
"""Followed by a file name, the key of an undo note that exists while its pull requests await their runs."""
SWITCHED: Final = "workflows-switched"
"""The subject of the topic with the Lamport time of the last run that was unfinished when a workflow changed sides.

It outlives the repository's record, because the runs do.
"""
OTHERS: Final = "*"
"""The key for the workflows that have none of their own."""


def get_file_name(path: str) -> str:
    return path.rpartition("/")[2]


def read_modes(node: Node, repository_id: str) -> dict[str, str]:
    return read_notes(node, build_topic(repository_id, MODES))


def get_mode(modes: Mapping[str, str], path: str) -> Mode:
    """Return a workflow's mode. One that a later release has introduced counts as `off`."""
    mode = modes.get(get_file_name(path)) or modes.get(OTHERS, "run")
    return cast(Mode, mode) if mode in get_args(Mode) else "off"


def runs_here(modes: Mapping[str, str], path: str) -> bool:
    return get_mode(modes, path) in ("run", "moved")


def require_running_here(node: Node, run: Run) -> None:
    """Raise NotAllowed if the forge has had a run's workflow since the run began, and so may have deployed meanwhile.

    A pull request's run is exempt, because a branch rule may wait for its result.
    """
    original = node.runs.get_original(run)
    origin, provenance = original.origin, node.coterie.repositories.get_provenance(original)
    if origin is None or provenance is None or not provenance.is_fetched or origin.event.startswith("pull_request"):
        return
    file = get_file_name(origin.file[1])
    if not runs_here(read_modes(node, provenance.repository_id), file):
        raise NotAllowed(
            f"{file} no longer runs here, so this run could replace a newer deployment",
            "reject or cancel the run, and deploy from the forge",
        )
    switched = read_notes(node, build_topic(provenance.repository_id, SWITCHED)).get(file, "")
    if run.submission is not None and switched.isdecimal() and run.submission.header.lamport <= int(switched):
        raise NotAllowed(
            f"{file} was left to the forge after this run began, so the run could repeat or replace a deployment",
            "reject or cancel the run; to deploy its commit anyway, rerun it",
        )


def list_touched(node: Node, repository_id: str) -> list[str]:
    """Return the workflows whose move has begun, and has not been undone."""
    return [key for key in read_notes(node, build_topic(repository_id, UNDO)) if "/" not in key]


def list_interrupted(node: Node, repository_id: str) -> list[str]:
    """Return the workflows whose move or undo has not finished. They may run nowhere."""
    modes, notes = read_modes(node, repository_id), read_notes(node, build_topic(repository_id, UNDO))
    touched = list_touched(node, repository_id)
    return [file for file in touched if get_mode(modes, file) != "moved" or UNFINISHED_PREFIX + file in notes]


def compute_digest(modes: Mapping[str, str]) -> str:
    return hashlib.sha256(repr(sorted(modes.items())).encode()).hexdigest()[:16] if modes else ""


async def write_modes(node: Node, repository_id: str, modes: Mapping[str, str]) -> None:
    """Change the modes of some workflows. An empty mode removes the key. Raise UserError on failure."""
    before, switched = read_modes(node, repository_id), dict[str, int]()
    after = {**before, **modes}
    for run in node.runs.unfinished:
        if run.origin is not None and run.submission is not None and run.origin.repository_id == repository_id:
            file = get_file_name(run.origin.file[1])
            if runs_here(before, file) != runs_here(after, file):
                switched[file] = max(switched.get(file, 0), run.submission.header.lamport)
    await update_notes(node, build_topic(repository_id, SWITCHED), {file: str(at) for file, at in switched.items()})
    await update_notes(node, build_topic(repository_id, MODES), modes)


async def acknowledge_modes(node: Node, repository_id: str) -> None:
    """Record that this member has the current modes, which every later poll applies. May raise UserError."""
    digest = compute_digest(read_modes(node, repository_id))
    await update_notes(node, build_topic(repository_id, ACKNOWLEDGED), {node.me: digest})
