"""Turns changes to the newest releases into `release` runs.

The cursor NEWEST_KEY is the highest ID seen so far. Each of the newest releases has its state under `release/ID`.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from itertools import takewhile
from typing import Final

from coterie.cluster.repository_records import RELEASES, build_release_version
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError
from coterie.forge.events.activities import describe_release, list_release_activities
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.events.job_pushes import JobPushes
from coterie.forge.events.pushers import FORGE_ACTIONS_USERS
from coterie.forge.events.pushes import TAG, Refs, read_refs
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.cursors import CursorStore, State
from coterie.forge.repositories.forge_queries import RECENT_ITEMS, RELEASES_MAX, Document, list_releases
from coterie.forge.repositories.recorder import ChangeRecorder
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json

NEWEST_KEY: Final = "releases"
_PREFIX: Final = "release/"


async def sync_releases(
    workflows: CommitWorkflows,
    api: GitHubApi,
    refs: Refs,
    job_pushes: JobPushes,
    recorder: ChangeRecorder,
) -> None:
    """Handle every change since the cursors. Releases that exist at the first sync trigger nothing."""
    cursors = recorder.snapshot.values
    newest = int(cursors[NEWEST_KEY]) if NEWEST_KEY in cursors else None

    def is_new(release: Document) -> bool:
        return newest is not None and int(release["id"]) > newest

    items = await list_releases(api, workflows.repository.full_name, lambda page: is_new(page[-1]))
    if items is None and await workflows.subscription.offers_releases():
        recorder.note_missing_list("releases", has_refs=bool(refs))
    if items is None and (NEWEST_KEY in cursors or any(ref.startswith(TAG) for ref in refs)):
        return  # only a repository without tags certainly has no releases
    items = items or []
    listed = {int(item["id"]): item for item in (*items[:RECENT_ITEMS], *takewhile(is_new, items[RECENT_ITEMS:]))}
    states = {int(key.removeprefix(_PREFIX)): state for key, state in cursors.items() if key.startswith(_PREFIX)}
    # Gitea assigns the ID when the tag is pushed, so a new release can have a low one. An old release can only enter
    # the list at its end, after the list was full.
    order = list(listed)
    last_known = max((order.index(id_) for id_ in states.keys() & listed.keys()), default=0)
    recent = order if max(len(states), len(listed)) < RECENT_ITEMS else order[:last_known]
    described = dict.fromkeys(states, "") | {id_: describe_release(release) for id_, release in listed.items()}
    changes = {id_: new for id_, new in sorted(described.items()) if new != states.get(id_, "")}
    # The rule above needs the cursors to describe one state of the whole list, so all changes wait for each other.
    if not all(recorder.may_record(*_build_state(id_, new)) for id_, new in changes.items()):
        return
    displaced = await _find_displaced(api, workflows.repository.full_name, states.keys(), listed.keys())
    if displaced is None:
        recorder.is_incomplete = True
        return
    is_waiting = False
    for id_, new in changes.items():
        release, old, events = listed.get(id_), states.get(id_, ""), list[RepositoryEvent]()
        subject, state = _build_state(id_, new)
        is_known = id_ not in displaced and (bool(old) or (newest is not None and (id_ > newest or id_ in recent)))
        if is_known and (actions := list_release_activities(old, new)):
            release = release or {"id": id_, "tag_name": old.split(" ", 2)[2]}
            ref = TAG + release["tag_name"]
            if new and ref not in refs:  # publishing created the tag after the fetch
                refs = await read_refs(await workflows.subscription.fetch(()))
            if "published" in actions and ref not in refs and not recorder.confirm_absence(f"tag of {subject}"):
                is_waiting = True
                continue
            before, after = (build_release_version(id_, state) for state in (old, new))
            is_by_job = job_pushes.rewind(RELEASES, before, after) == before
            is_by_job = is_by_job or job_pushes.take_unrecorded_release(release["tag_name"])
            # A person may publish a draft that a job has created.
            is_by_job |= "created" in actions and get_string_at(release, "author", "login") in FORGE_ACTIONS_USERS
            is_by_job |= "published" in actions and job_pushes.may_have_published(id_, release["tag_name"])
            is_by_job |= actions == ["unpublished"] and job_pushes.has_deleted(ref)  # a release needs its tag
            if not is_by_job and ref in refs and workflows.subscription.allows(ref):
                author = release.get("author") if "created" in actions else None  # others can edit and publish it
                events = [_build_event(action, release, new, ref, refs[ref]).caused_by(author) for action in actions]
        await recorder.record(subject, state, await workflows.build_runs(events))
    if not is_waiting:  # the waiting release must still count as new at the next poll
        await recorder.record(NEWEST_KEY, {NEWEST_KEY: str(max((newest or 0, *listed)))})


async def have_releases_changed(api: GitHubApi, full_name: str, store: CursorStore) -> bool:
    """Return whether the newest releases may differ from the cursors, with one request."""
    try:
        items = await list_releases(api, full_name) or ()
    except ApiError:  # the sync reports it, for only this repository
        return True
    listed = {f"{_PREFIX}{item['id']}": describe_release(item) for item in items}
    return listed != {key: state for key, state in store.take_snapshot().values.items() if key.startswith(_PREFIX)}


async def _find_displaced(
    api: GitHubApi, full_name: str, recorded: AbstractSet[int], listed: AbstractSet[int]
) -> AbstractSet[int] | None:
    """Return the releases that have left the list without being deleted, or None if the forge does not say."""
    missing = recorded - listed
    if not missing or len(listed) < RECENT_ITEMS:
        return set()
    unseen = set(missing)

    def needs_more(page: Sequence[Document]) -> bool:
        unseen.difference_update(int(item["id"]) for item in page)
        return bool(unseen)

    if (items := await list_releases(api, full_name, needs_more)) is None:
        return None
    return missing if len(items) >= RELEASES_MAX else missing - unseen


def _build_state(id_: int, description: str) -> tuple[str, State]:
    """Return the subject of a release and its cursors."""
    subject = f"{_PREFIX}{id_}"
    return subject, {subject: description} if description else {}


def _build_event(action: str, release: Document, state: str, ref: str, commit: str) -> RepositoryEvent:
    payload: dict[str, Json] = {"action": action, "release": dict(release)}
    subject = f"{release['id']}/{action}/{state}"
    # No forge says who published a release. It may have been a draft between two polls.
    return RepositoryEvent("release", subject, ref, commit, "", payload, has_unconfirmed_actor=True)
