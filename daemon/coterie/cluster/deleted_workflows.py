"""The workflows that have runs on a default branch which no longer has their files.

A poller records them as notes, because other members have no clone. Their last results are not the branch's.
"""

from collections.abc import Container
from typing import Final

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.node.interface import Node
from coterie_protocols.scheduling.repositories import Repository, build_topic

DELETED_WORKFLOWS: Final = "deleted-workflows"
"""The subject of the topic that maps each such file to the repository name that its runs have."""


async def record_deleted_workflows(node: Node, repository: Repository, prefix: str, files: Container[str]) -> None:
    """Record which workflows are not among the default branch's `files`. Raise UserError on failure.

    `prefix` starts the names under which the repository's poller submits workflows.
    """
    topic, ref = build_topic(repository.id, DELETED_WORKFLOWS), f"refs/heads/{repository.default_branch}"
    origins = (run.origin for run in node.runs.all if run.origin and run.origin.ref == ref)
    polled = {
        origin.file for origin in origins if origin.trigger_key and origin.trigger_key.workflow.startswith(prefix)
    }
    deleted = {file: name for name, file in sorted(polled) if file and file not in files}
    await update_notes(node, topic, dict.fromkeys(read_notes(node, topic), "") | deleted)


def list_deleted_workflows(node: Node) -> set[tuple[str, str, str]]:
    """Return the repository name, the default branch and the file of each deleted workflow."""
    return {
        (repository.name.lower() if repository.former_names else name, repository.default_branch, file)
        for repository in node.coterie.repositories
        for file, name in read_notes(node, build_topic(repository.id, DELETED_WORKFLOWS)).items()
        if name
    }
