"""Writes the replicated state of repositories. It is read through `replica.coterie.repositories`."""

import hashlib
import unicodedata
from collections.abc import Iterable, Mapping
from typing import Final

from coterie.node.interface import Node
from coterie_protocols.scheduling.repositories import (
    INDEX_TOPIC,
    NOTE_CHARS_MAX,
    REMOVED,
    Repository,
    build_topic,
    removal_to_notes,
    repository_to_notes,
)

OPENED_PULL: Final = "refs/opened-pull/"
"""Followed by a branch name, the pseudo-ref whose creation records that a job opened a pull request for that branch."""
RELEASES: Final = "refs/releases"
"""The pseudo-ref whose moves record that a job changed a release. See `build_release_version`."""
JOB_PUSHES: Final = "job-pushes"
"""The subject of the topic that lists the changes made with a job's token."""
EDIT_PREFIX: Final = "edit/"
"""The prefix of the keys in that topic that record edits through the API."""
EDIT_PENDING: Final = "pending"
EDIT_UNLISTED: Final = "unlisted"
"""The text for a change to a release that the forge has made, but does not list among the newest ones."""
ROUND_PREFIX: Final = "round/"
"""The prefix of the keys in that topic by which relays recognize a loop."""


def read_notes(node: Node, topic: str) -> dict[str, str]:
    return {key: note.text for key, note in node.coterie.get_notes(topic).items()}


async def update_notes(node: Node, topic: str, notes: Mapping[str, str]) -> None:
    """Write those notes that differ from the recorded ones. Raise UserError on failure."""
    recorded = read_notes(node, topic)
    notes = {key: text[:NOTE_CHARS_MAX] for key, text in notes.items()}
    await node.write_notes(topic, {key: text for key, text in notes.items() if recorded.get(key, "") != text})


async def save_repository(node: Node, repository: Repository) -> None:
    """Create or update a repository's record. Raise UserError on failure."""
    await update_notes(node, build_topic(repository.id), repository_to_notes(repository))
    await update_notes(node, INDEX_TOPIC, {repository.id: repository.bound_name})


async def delete_repository(node: Node, repository_id: str, subjects: Iterable[str] = ()) -> None:
    """Delete a repository's record, and its notes about `subjects`. Raise UserError on failure."""
    if repository := node.coterie.repositories.get(repository_id):  # its rules still concern its successor
        await update_notes(node, build_topic(repository_id, REMOVED), removal_to_notes(repository))
    await update_notes(node, INDEX_TOPIC, {repository_id: ""})
    for topic in (build_topic(repository_id), *(build_topic(repository_id, subject) for subject in subjects)):
        await update_notes(node, topic, dict.fromkeys(read_notes(node, topic), ""))


def build_job_push_key(ref: str, after: str) -> str:
    """Return the note key for a push that left `ref` at the commit `after`."""
    return f"{hashlib.sha256(ref.encode(errors='surrogateescape')).hexdigest()[:16]}/{after}"


def build_release_edit_key(tag: str, nonce: str) -> str:
    """Return the key of the note that announces a job's change to a tag's release, until its outcome is recorded."""
    return build_job_push_key(f"{RELEASES}/{tag}", nonce)


def build_tag_push_key(tag: str, nonce: str) -> str:
    """Return the key of the note that announces a job's push of a tag, while the forge may still be processing it.

    Tags that differ only in case or accents share a key, because a forge's database may not tell them apart.
    """
    letters = unicodedata.normalize("NFKD", tag).casefold().encode("ascii", "ignore").decode()
    return build_job_push_key(f"push of tag {letters}", nonce)


def build_commit_edit_key(ref: str, nonce: str) -> str:
    """Return the key of the note that announces a job's commit and names its parent, until its ID is recorded."""
    return build_job_push_key(f"commit to {ref}", nonce)


def build_release_version(release_id: int, state: str) -> str:
    """Return the value that stands for a state of a release in the pseudo-ref RELEASES."""
    return f"{release_id}-{hashlib.sha256(state.encode(errors='replace')).hexdigest()[:16]}"


async def record_job_push(node: Node, repository_id: str, ref: str, before: str, after: str) -> None:
    """Record that a job is about to move `ref`, so that the push starts no workflows. Raise UserError on failure.

    Call this before the host sees the push. `before` is all zeros for a new ref, and `after` for a deleted one.
    """
    await node.write_notes(build_topic(repository_id, JOB_PUSHES), {build_job_push_key(ref, after): before})


async def record_job_edit(node: Node, repository_id: str, key: str, text: str) -> None:
    """Record a job's edit through the API, so that it starts no workflows. Raise UserError on failure.

    `key` is `NUMBER/NONCE` for a pull request, and `build_job_push_key(ref, NONCE)` for a branch. `text` is
    EDIT_PENDING before the host sees the edit, and then the fingerprints of a pull request's changes, if any.
    """
    await update_notes(node, build_topic(repository_id, JOB_PUSHES), {EDIT_PREFIX + key: text})
