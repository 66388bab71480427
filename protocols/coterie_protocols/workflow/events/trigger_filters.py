"""Decide whether an event triggers a workflow.

The decision uses GitHub's `branches`, `tags`, `paths`, `types` and `workflows` filters, and includes a one-sentence
reason.

Sources: docs.github.com, "Events that trigger workflows" and "Workflow syntax", on.push, on.pull_request,
on.workflow_run.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from coterie_protocols.workflow.events.filter_pattern import (
    BadFilterPattern,
    find_ignoring_pattern,
    find_including_pattern,
    is_too_expensive,
    validate_pattern,
)
from coterie_protocols.workflow.model import Json, Trigger

DEFAULT_TYPES: Final[Mapping[str, tuple[str, ...]]] = {
    "pull_request": ("opened", "synchronize", "reopened"),
    "pull_request_target": ("opened", "synchronize", "reopened"),
}
"""The activity types that trigger a workflow if `types` is not set. For other events, all types do."""
SKIP_MARKERS: Final = ("[skip ci]", "[ci skip]", "[no ci]", "[skip actions]", "[actions skip]")
"""The commit message markers that prevent a push from triggering any workflow.

A final `skip-checks: true` line has the same effect. Source: docs.github.com, "Skipping workflow runs".
"""
JOINED_STACK: Final = "joined_stack"
"""Marks an `opened` event for the workflows that match only the base of a stack. Source: github/gh-stack, faq.md."""
_BRANCH_PREFIX: Final = "refs/heads/"
_TAG_PREFIX: Final = "refs/tags/"


@dataclass(frozen=True, slots=True)
class TriggerDecision:
    """Whether an event starts a workflow. `reason` is a sentence without a final period."""

    starts: bool
    reason: str


def decide(
    triggers: Sequence[Trigger], event: str, payload: Mapping[str, Json], changed: Sequence[str] | None
) -> TriggerDecision:
    """Decide whether an event starts a workflow with these triggers.

    `changed` lists the paths that the push or pull request modifies. If it is None, the paths are unknown and, as on
    GitHub, path filters are not applied. The same holds if matching them could take too long.
    """
    for trigger in triggers:
        if trigger.event == event:
            return match_trigger(trigger, event, payload, changed)
    return TriggerDecision(False, format_missing_trigger([trigger.event for trigger in triggers], event))


def format_missing_trigger(events: Sequence[str], event: str) -> str:
    """Return the reason why `event` does not start a workflow whose triggers are `events`."""
    return f"it is not triggered by {event}" + (f"; its triggers are {', '.join(events)}" if events else "")


def match_trigger(
    trigger: Trigger, event: str, payload: Mapping[str, Json], changed: Sequence[str] | None = None
) -> TriggerDecision:
    """Decide whether an event matches a single trigger."""
    if trigger.event != event:
        return TriggerDecision(False, f"it is triggered by {trigger.event}, not by {event}")
    try:
        return _apply_filters(trigger, event, payload, changed)
    except BadFilterPattern as error:
        return TriggerDecision(False, f"one of its filter patterns is invalid: {error}")


def _apply_filters(
    trigger: Trigger, event: str, payload: Mapping[str, Json], changed: Sequence[str] | None
) -> TriggerDecision:
    checks: tuple[str | None, ...] = (
        _check_type(trigger, payload),
        _check_schedule(trigger, payload),
        _check_workflow(trigger, payload),
    )
    rejection = next((check for check in checks if check), None) or _check_ref(trigger, payload)
    if rejection is None and not (event == "push" and get_string_at(payload, "ref").startswith(_TAG_PREFIX)):
        rejection = _check_paths(trigger, changed)
    return TriggerDecision(rejection is None, rejection or _format_match_reason(event, payload))


def get_string_at(payload: Mapping[str, Json], *keys: str) -> str:
    """Return the string at a path of nested keys, or an empty string if there is none."""
    value: Json = dict(payload)
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value if isinstance(value, str) else ""


def _format_match_reason(event: str, payload: Mapping[str, Json]) -> str:
    subject = get_string_at(payload, "schedule") or get_string_at(payload, "ref") or get_string_at(payload, "action")
    return f"it is triggered by {event}" + (f" and its filters accept {subject}" if subject else "")


def _check_type(trigger: Trigger, payload: Mapping[str, Json]) -> str | None:
    types = DEFAULT_TYPES.get(trigger.event) if trigger.types is None else trigger.types
    action = get_string_at(payload, "action")
    if types is None or action in types:
        return None
    return f"its activity types are {', '.join(types)}, but the event's type is {action or 'none'}"


def _check_schedule(trigger: Trigger, payload: Mapping[str, Json]) -> str | None:
    cron = get_string_at(payload, "schedule")
    if trigger.event != "schedule" or cron in {declared_cron for declared_cron, _ in trigger.schedules}:
        return None
    return f"it has no schedule {cron!r}"


def _check_workflow(trigger: Trigger, payload: Mapping[str, Json]) -> str | None:
    name = get_string_at(payload, "workflow_run", "name")
    if trigger.event != "workflow_run" or trigger.workflows is None or matches_workflow(trigger.workflows, name):
        return None
    return f"it is triggered by runs of {', '.join(trigger.workflows)}, not of {name or 'an unnamed workflow'}"


def matches_workflow(patterns: Sequence[str], name: str) -> bool:
    """Return whether a workflow's name is listed. An exact name matches even if it is not a valid pattern."""
    valid = [pattern for pattern in patterns if validate_pattern(pattern) is None]
    return name in patterns or find_including_pattern(valid, name) is not None


def _check_ref(trigger: Trigger, payload: Mapping[str, Json]) -> str | None:
    """Return the reason why the event's branch or tag does not pass the filters, or None if it does."""
    match trigger.event:
        case "push":
            return _check_push(trigger, payload)
        case "pull_request" | "pull_request_target":
            base = get_string_at(payload, "pull_request", "base", "ref")
            if payload.get(JOINED_STACK) and not _check_ref_name(
                "branch", base, trigger.branches, trigger.branches_ignore
            ):
                return "it already applied before the pull request joined a stack"
            branch = get_string_at(payload, "pull_request", "stack", "base", "ref") or base
        case "merge_group":
            branch = get_string_at(payload, "merge_group", "base_ref")
        case "workflow_run":
            branch = get_string_at(payload, "workflow_run", "head_branch")
        case _:
            return None
    return _check_ref_name("branch", branch.removeprefix(_BRANCH_PREFIX), trigger.branches, trigger.branches_ignore)


def _check_push(trigger: Trigger, payload: Mapping[str, Json]) -> str | None:
    ref = get_string_at(payload, "ref")
    if payload.get("deleted") is True:
        return f"{ref} was deleted"
    if marker := find_skip_marker(get_string_at(payload, "head_commit", "message")):
        return f"the commit message contains {marker}"
    has_branch_filter = trigger.branches is not None or trigger.branches_ignore is not None
    has_tag_filter = trigger.tags is not None or trigger.tags_ignore is not None
    if ref.startswith(_TAG_PREFIX):
        if has_branch_filter and not has_tag_filter:
            return f"it has only branch filters, so the tag {ref.removeprefix(_TAG_PREFIX)} does not trigger it"
        return _check_ref_name("tag", ref.removeprefix(_TAG_PREFIX), trigger.tags, trigger.tags_ignore)
    if has_tag_filter and not has_branch_filter:
        return f"it has only tag filters, so the branch {ref.removeprefix(_BRANCH_PREFIX)} does not trigger it"
    return _check_ref_name("branch", ref.removeprefix(_BRANCH_PREFIX), trigger.branches, trigger.branches_ignore)


def find_skip_marker(message: str) -> str | None:
    last_line = message.rstrip().rpartition("\n")[2]
    if last_line.replace(" ", "").lower() == "skip-checks:true":
        return last_line
    return next((marker for marker in SKIP_MARKERS if marker in message), None)


def _check_ref_name(kind: str, name: str, include: Sequence[str] | None, exclude: Sequence[str] | None) -> str | None:
    if is_too_expensive((*(include or ()), *(exclude or ())), (name,)):
        return f"its {kind} filter has too many patterns to match a name of this length"
    if include is not None and find_including_pattern(include, name) is None:
        return f"the {kind} {name} does not match {', '.join(include)}"
    if exclude is not None and (pattern := find_ignoring_pattern(exclude, name)) is not None:
        return f"the {kind} {name} is ignored by {pattern}"
    return None


def _check_paths(trigger: Trigger, changed: Sequence[str] | None) -> str | None:
    include, exclude = trigger.paths, trigger.paths_ignore
    if changed is None or (include is None and exclude is None):
        return None
    if not changed:
        return "it has path filters, but no files changed"
    if is_too_expensive((*(include or ()), *(exclude or ())), changed):
        return None
    if include is not None and not any(find_including_pattern(include, path) for path in changed):
        return f"no changed path matches {', '.join(include)}"
    if exclude is not None and all(find_ignoring_pattern(exclude, path) for path in changed):
        return f"every changed path is ignored by {', '.join(exclude)}"
    return None
