"""Recognition of the pushes and pull request edits that jobs made with their own token, which start no workflows.

A relay records a change before the forge sees it. If the outcome is unknown, the record stays for OUTCOME_S_MAX, and
a change that arrives later counts as a person's. Conversely, these changes by a person count as a job's:

- After an unknown outcome: a push of the same commit to that ref, the next change to a branch or release that the job
  wrote through the API, and the changes other than commits that pollers find in a pull request that the job edited.
- Within OUTCOME_S_MAX of a job's push: publishing a job's draft for the pushed tag on Gitea or Forgejo, removing a
  reviewer of the pull request or, with CODEOWNERS, requesting one, and retargeting or closing a pull request whose
  base the job has deleted and recreated.
- Within RETENTION_MS: the next change to a release that a job changed while it was not among the newest.
"""

import re
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.cluster.repository_records import (
    EDIT_PENDING,
    EDIT_PREFIX,
    EDIT_UNLISTED,
    JOB_PUSHES,
    RELEASES,
    build_commit_edit_key,
    build_job_push_key,
    build_release_edit_key,
    build_tag_push_key,
    read_notes,
    update_notes,
)
from coterie.node.interface import Node
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.errors import TryLater
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.repositories import build_topic

RETENTION_MS: Final = 86_400_000
EDIT_MS_MAX: Final = 60_000
"""How long a poller waits for the outcome of an edit. The relay may have crashed."""
OUTCOME_S_MAX: Final = 300.0
"""How long a forge may take to show a job's change after the relay has last vouched for it."""
_HANDLED: Final = "handled "
_REF_KEY: Final = re.compile(rf"(?:{EDIT_PREFIX})?[0-9a-f]{{16}}/(.+)")


@dataclass(slots=True)
class OpenRecords:
    """When this machine first saw the records that could pass a person's later change off as a job's.

    A relay records a change before it knows whether the forge makes it. The times are this machine's own, because a
    relay's clock can be wrong.
    """

    _seen_at: dict[tuple[str, NoteValue], float] = field(default_factory=dict[tuple[str, NoteValue], float])

    def list_overdue(self, node: Node, repository_id: str) -> dict[str, NoteValue]:
        """Return the notes whose change, and the forge's reactions to it, a poll that begins now must find."""
        notes, now = node.coterie.get_notes(build_topic(repository_id, JOB_PUSHES)), trio.current_time()
        self._seen_at = {item: self._seen_at.get(item, now) for item in notes.items() if _is_open(*item)}
        return {key: note for (key, note), seen_at in self._seen_at.items() if seen_at + OUTCOME_S_MAX <= now}


def _is_open(key: str, note: NoteValue) -> bool:
    """Return whether a note announces a change that no poll has found, or the deletion of a ref, which can return."""
    match = _REF_KEY.fullmatch(key)
    if match is None or note.text == EDIT_UNLISTED or key.startswith(build_job_push_key(RELEASES, "")):
        return False  # a release can enter the polled part of the list at any time
    return not note.text.startswith(_HANDLED) or match[1] == NULL_SHA


@dataclass(slots=True)
class JobPushes:
    """The job pushes of one repository, during one sync.

    A push is marked once it has been handled, so that a person who later moves the ref back to the same commit does
    start workflows. The marked note stays for a while, because the forge updates pull requests later than refs.
    `overdue` are the notes that `OpenRecords` listed before the sync read the forge.
    """

    node: Node
    repository_id: str
    overdue: dict[str, NoteValue] = field(default_factory=dict[str, NoteValue])
    _handled: dict[str, str] = field(default_factory=dict[str, str])
    _followed: dict[str, NoteValue] = field(default_factory=dict[str, NoteValue])
    """The notes that `rewind` has used. A job that repeats a push in the meantime replaces the note."""
    _notes_at_start: dict[str, str] = field(init=False)
    _pending_at_start: set[str] = field(init=False)

    def __post_init__(self) -> None:
        self._notes_at_start = read_notes(self.node, self._topic)
        self._pending_at_start = set(filter(self._is_pending, self._notes_at_start))

    @property
    def _topic(self) -> str:
        return build_topic(self.repository_id, JOB_PUSHES)

    def rewind(self, ref: str, before: str, after: str, *, include_handled: bool = False) -> str:
        """Return where `ref` was before the job pushes that ended its move from `before` to `after`.

        The result is `before` if only jobs moved the ref, and `after` if the last push was not a job's. Raise
        TryLater while a job is making a commit on the ref whose ID is not recorded yet. If it never is, the next
        unexplained move of the ref counts as that commit.

        There is one note per commit, so a job that returns a ref to a commit erases where the ref came from. The whole
        move then counts as the job's.
        """
        notes, prefix = dict(self.node.coterie.get_notes(self._topic)), build_job_push_key(ref, "")
        if any(key.startswith(EDIT_PREFIX + prefix) and self._is_pending(key) for key in notes):
            raise TryLater(f"a job is committing to {ref}")
        announced = self._list_announced_commits(ref)
        handled, followed = dict[str, str](), dict[str, NoteValue]()
        while after != before:
            if (key := build_job_push_key(ref, after)) in followed:
                return before  # nothing is marked, because one of these pushes may still be on its way
            if (note := notes.get(key)) and self._handled.get(key) != "":
                if note.text.startswith(_HANDLED) and not include_handled:
                    handled[key], followed[key] = "", note  # a person has repeated it, also for the pull request
                    break
                after, followed[key] = note.text.removeprefix(_HANDLED), note
            else:
                # A commit that was announced on top of `after` has not arrived yet.
                announced = {name: parent for name, parent in announced.items() if parent != after}
                if not announced or not after.strip("0"):  # a commit cannot delete its branch
                    handled |= dict.fromkeys(announced, "")
                    break
                after = next(reversed(announced.values()))
            handled[key] = _HANDLED + after
            # This push took the place of every commit that was announced on the same parent.
            for name in [name for name, parent in announced.items() if parent == after]:
                handled[name] = ""
                del announced[name]
        if not include_handled:
            self._handled |= handled
            self._followed |= followed
        return after

    def list_moves(self, ref: str) -> list[tuple[str, str]]:
        """Return the old and the new commit of each recorded push to `ref`, including those that were handled."""
        notes, prefix = self.node.coterie.get_notes(self._topic), build_job_push_key(ref, "")
        keys = (key for key in notes if key.startswith(prefix))
        return [(notes[key].text.removeprefix(_HANDLED), key.removeprefix(prefix)) for key in keys]

    def trace(self, ref: str, commit: str) -> list[str]:
        """Return `commit`, and then the commits from which jobs moved `ref` there, newest first."""
        sources, commits = {after: before for before, after in self.list_moves(ref)}, [commit]
        while commits[-1] in sources:
            commits.append(sources.pop(commits[-1]))
        return commits

    def has_just_pushed(self, ref: str, commit: str) -> bool:
        """Return whether a job has moved `ref` to `commit`, and the forge may still be reacting to that."""
        note = self.node.coterie.get_notes(self._topic).get(build_job_push_key(ref, commit))
        return note is not None and (
            not note.text.startswith(_HANDLED) or self.node.now().wall_ms - note.time_ms < 1000 * OUTCOME_S_MAX
        )

    def has_deleted(self, ref: str) -> bool:
        """Return whether a job has deleted `ref`, even if it exists again."""
        return len(self.trace(ref, NULL_SHA)) > 1

    def _list_announced_commits(self, ref: str) -> dict[str, str]:
        """Return the parents of the jobs' commits to `ref` whose outcome is unknown, by note key and oldest first."""
        notes, prefix = self.node.coterie.get_notes(self._topic), EDIT_PREFIX + build_commit_edit_key(ref, "")
        keys = sorted((key for key in notes if key.startswith(prefix)), key=lambda key: notes[key].time_ms)
        return {key: notes[key].text for key in keys}

    def take_unrecorded_release(self, tag: str) -> bool:
        """Return whether a job announced a change to a tag's release whose outcome is unknown. That counts once."""
        prefix = EDIT_PREFIX + build_release_edit_key(tag, "")
        keys = [key for key in self.node.coterie.get_notes(self._topic) if key.startswith(prefix)]
        self._handled |= dict.fromkeys(keys, "")
        return bool(keys)

    def may_have_published(self, release_id: int, tag: str) -> bool:
        """Return whether jobs have written a release and have also pushed its tag lately, which publishes a draft."""
        prefix = EDIT_PREFIX + build_tag_push_key(tag, "")
        is_pushed = any(key.startswith(prefix) for key in self.node.coterie.get_notes(self._topic))
        return is_pushed and any(new.startswith(f"{release_id}-") for _, new in self.list_moves(RELEASES))

    def find_edits(self, number: int) -> set[str]:
        """Return the fingerprints of the changes that jobs made to a pull request.

        Raise TryLater if an edit overlaps with this sync, which then may or may not have seen its changes.
        """
        fingerprints: set[str] = set()
        for key, note in self.node.coterie.get_notes(self._topic).items():
            if key.startswith(f"{EDIT_PREFIX}{number}/"):
                if key in self._pending_at_start or self._notes_at_start.get(key) != note.text:
                    raise TryLater(f"a job is editing pull request #{number}")
                fingerprints.update(note.text.split())
        return fingerprints

    def has_unrecorded_edit(self, number: int) -> bool:
        """Return whether a job announced an edit of a pull request and never recorded its outcome."""
        keys = (key for key in self._notes_at_start if key.startswith(f"{EDIT_PREFIX}{number}/"))
        return any(self._notes_at_start[key] == EDIT_PENDING and key not in self._pending_at_start for key in keys)

    def _is_pending(self, key: str) -> bool:
        note = self.node.coterie.get_notes(self._topic)[key]
        return note.text == EDIT_PENDING and self.node.now().wall_ms - note.time_ms < EDIT_MS_MAX

    def discard_edits(self, number: int) -> None:
        """Forget the edits that this sync has seen, so that a person who repeats one does start workflows."""
        for key in self._notes_at_start:
            if key.startswith(f"{EDIT_PREFIX}{number}/") and key not in self._pending_at_start:
                self._handled[key] = ""

    async def save(self, *, is_complete: bool, has_read_all: bool = False) -> None:
        """Mark the pushes that `rewind` found, and prune discarded notes. Raise UserError on failure.

        Old notes are pruned only if the sync `is_complete`, because a change that it left behind still needs its note.
        If it also `has_read_all` pull requests and releases, the overdue notes that it has not used describe nothing.
        """
        notes, now_ms = self.node.coterie.get_notes(self._topic), self.node.now().wall_ms
        replaced = {key for key, note in self._followed.items() if notes.get(key) != note}
        handled = {key: text for key, text in self._handled.items() if key not in replaced}
        expired = {key: "" for key, note in notes.items() if is_complete and now_ms - note.time_ms > RETENTION_MS}
        unused = {key: "" for key, note in self.overdue.items() if notes.get(key) == note}
        await update_notes(self.node, self._topic, (unused if is_complete and has_read_all else {}) | handled | expired)
