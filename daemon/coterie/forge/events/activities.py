"""Derives the activity types of pull requests and releases by comparing them with their cursors.

Source: docs.github.com, "Webhook events and payloads", pull_request and release.
"""

import hashlib
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from coterie.forge.repositories.forge_queries import Document
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX
from coterie_protocols.workflow.events.trigger_filters import JOINED_STACK, get_string_at
from coterie_protocols.workflow.model import Json

UNOPENED: Final = {"head": "-"}
"""The state of a pull request whose `opened` event has not been handled yet."""
_LISTS: Final = {
    "labels": ("label", "name", "labeled", "unlabeled"),
    "assignees": ("assignee", "login", "assigned", "unassigned"),
    "requested_reviewers": ("requested_reviewer", "login", "review_requested", "review_request_removed"),
    "milestone": ("milestone", "title", "milestoned", "demilestoned"),
}
"""For each list: the payload key of an item, the field that names it, and the activity types that add and remove it."""
_FLAGS: Final = {
    "draft": ("converted_to_draft", "ready_for_review"),
    "locked": ("locked", "unlocked"),
    "auto_merge": ("auto_merge_enabled", "auto_merge_disabled"),
}
_TEXTS: Final = ("title", "body")

State = Mapping[str, str]


class Activity(NamedTuple):
    """An activity type, what distinguishes it from others of that type, and its additional payload."""

    action: str
    detail: str = ""
    payload: Mapping[str, Json] = {}


def describe_pull_request(pull_request: Document) -> dict[str, str]:
    """Return the state to compare at the next poll. It is empty for a closed pull request, and omits empty values."""
    if pull_request["state"] != "open":
        return {}
    flags = {**pull_request, "locked": pull_request.get("locked") or pull_request.get("is_locked")}
    state = {
        "head": str(pull_request["head"]["sha"]),
        "base": str(pull_request["base"]["ref"])[:NOTE_CHARS_MAX],
        "stack": get_string_at(pull_request, "stack", "base", "ref")[:NOTE_CHARS_MAX],
        **{name: _hash(pull_request.get(name)) for name in _TEXTS},
        **{name: "1" for name in _FLAGS if flags.get(name)},
        **{name: "\n".join(_get_items(pull_request, name)) for name in _LISTS},
    }
    return {name: value for name, value in state.items() if value}


def list_pull_request_activities(old: State, pull_request: Document) -> list[Activity]:
    """Return what happened to a pull request since it had the state `old`, which is empty if it was closed."""
    new = describe_pull_request(pull_request)
    if not new:
        return [Activity("closed")] if old else []
    if not old:
        return [Activity("reopened")]
    stacked = [Activity("stacked")] if "stack" in new and "stack" not in old else []
    if old == UNOPENED:
        return [Activity("opened"), *stacked, *_compare_lists({}, pull_request)]
    activities: list[Activity] = []
    if old["head"] != new["head"]:
        activities.append(Activity("synchronize", payload={"before": old["head"], "after": new["head"]}))
    elif new.get("stack") not in (None, old.get("stack"), new["base"]):
        activities.append(Activity("opened", _hash(new["stack"]), {JOINED_STACK: True}))
    changes: dict[str, Json] = {name: {} for name in _TEXTS if old.get(name) != new.get(name)}
    if old.get("base") != new["base"]:
        changes["base"] = {"ref": {"from": old.get("base", "")}}
    if changes:
        activities.append(Activity("edited", _hash([new.get(name) for name in changes]), {"changes": changes}))
    activities += (
        Activity(on if name in new else off) for name, (on, off) in _FLAGS.items() if old.get(name) != new.get(name)
    )
    return [*activities, *stacked, *_compare_lists(old, pull_request)]


def compute_fingerprints(activity: Activity, pull_request: Document) -> set[str]:
    """Return a hash for each change in an activity. It is the same however the changes are grouped into polls."""
    changes, state = activity.payload.get("changes"), describe_pull_request(pull_request)
    if isinstance(changes, dict):
        return {_hash([name, state.get(name)]) for name in changes}
    return {_hash([activity.action, activity.detail])}


def _compare_lists(old: State, pull_request: Document) -> Iterator[Activity]:
    for name, (key, field, added, removed) in _LISTS.items():
        before, after = set(filter(None, old.get(name, "").split("\n"))), _get_items(pull_request, name)
        yield from (Activity(added, item, {key: dict(after[item])}) for item in after if item not in before)
        yield from (Activity(removed, item, {key: {field: item}}) for item in sorted(before - after.keys()))


def _get_items(pull_request: Document, name: str) -> dict[str, Document]:
    """Return the items of a list by name, up to as many as fit into a cursor."""
    value = pull_request.get(name) or []
    items = {str(item[_LISTS[name][1]]): item for item in (value if isinstance(value, list) else [value]) if item}
    ends = accumulate(len(item) + 1 for item in items)
    return {item: items[item] for item, end in zip(items, ends, strict=True) if end <= NOTE_CHARS_MAX}


def describe_release(release: Document) -> str:
    """Return the state to compare at the next poll: the kind of release, a hash of its texts, and its tag."""
    kind = "draft" if release.get("draft") else "prerelease" if release.get("prerelease") else "release"
    return f"{kind} {_hash([release.get('name'), release.get('body')])} {release['tag_name']}"[:NOTE_CHARS_MAX]


def list_release_activities(old: str, new: str) -> list[str]:
    """Return what happened to a release between two states. A state is empty if the release does not exist.

    As on GitHub, creating, editing and deleting a draft trigger nothing.
    """
    old_kind, new_kind = old.partition(" ")[0], new.partition(" ")[0]
    was_published = old_kind not in ("", "draft")
    if new_kind in ("", "draft"):
        return ["unpublished" if new_kind else "deleted"] if was_published else []
    stability = "prereleased" if new_kind == "prerelease" else "released"
    if not was_published:
        return [*(() if old_kind else ("created",)), "published", stability]
    if old_kind != new_kind:
        return ["edited", stability]
    return ["edited"] if old != new else []


def _hash(value: object) -> str:
    return hashlib.sha256(repr(value or "").encode()).hexdigest()[:8]
