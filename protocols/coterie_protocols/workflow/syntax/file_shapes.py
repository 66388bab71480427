"""The schema of a workflow file: the values allowed at each location, and the contexts available there.

Sources: docs.github.com, "Workflow syntax" and "Contexts reference"; GitHub's workflow schema.
"""

from collections.abc import Mapping
from typing import Final

from coterie_protocols.workflow.syntax import availability as scopes
from coterie_protocols.workflow.syntax.availability import CALL_OUTPUTS, RUN
from coterie_protocols.workflow.syntax.shapes import (
    ANYTHING,
    BOOLEAN,
    NON_EMPTY,
    NULL,
    NUMBER,
    TEXT,
    Shape,
    allow_new_keys,
    condition,
    lenient,
    list_of,
    map_of,
    one_of,
    one_or_more,
    record,
)
from coterie_protocols.workflow.syntax.tags import LABELS_KEY_WARNING

_CHANGE_TYPES: Final = "created edited deleted"
_CARD_TYPES: Final = f"{_CHANGE_TYPES} moved"
_PULL_REQUEST_TYPES: Final = (
    "assigned unassigned labeled unlabeled opened edited closed reopened synchronize converted_to_draft locked "
    "unlocked enqueued dequeued milestoned demilestoned ready_for_review review_requested review_request_removed "
    "auto_merge_enabled auto_merge_disabled stacked"
)
_ACTIVITY_TYPES: Final[Mapping[str, str]] = {
    "branch_protection_rule": _CHANGE_TYPES,
    "check_run": "completed created rerequested requested_action",
    "check_suite": "completed",
    "create": "",
    "delete": "",
    "deployment": "",
    "deployment_status": "",
    "discussion": (
        f"{_CHANGE_TYPES} transferred pinned unpinned labeled unlabeled locked unlocked category_changed "
        f"answered unanswered"
    ),
    "discussion_comment": _CHANGE_TYPES,
    "fork": "",
    "gollum": "",
    "image_version": "created ready deleted",
    "issue_comment": _CHANGE_TYPES,
    "issues": (
        "opened edited deleted transferred pinned unpinned closed reopened assigned unassigned labeled unlabeled "
        "locked unlocked milestoned demilestoned field_added field_removed typed untyped"
    ),
    "label": _CHANGE_TYPES,
    "merge_group": "checks_requested",
    "milestone": f"{_CHANGE_TYPES} closed opened",
    "page_build": "",
    "project": f"{_CHANGE_TYPES} closed reopened",
    "project_card": f"{_CARD_TYPES} converted",
    "project_column": f"{_CARD_TYPES} updated",
    "public": "",
    "pull_request": _PULL_REQUEST_TYPES,
    "pull_request_comment": _CHANGE_TYPES,
    "pull_request_review": "submitted edited dismissed",
    "pull_request_review_comment": _CHANGE_TYPES,
    "pull_request_target": _PULL_REQUEST_TYPES,
    "push": "",
    "registry_package": "published updated",
    "release": f"published unpublished {_CHANGE_TYPES} prereleased released",
    "status": "",
    "watch": "started",
    "workflow_run": "requested completed in_progress",
}
"""The activity types (`types`) of each event. Events with a special syntax are added in `EVENTS`."""

_BRANCHES: Final = ("branches", "branches-ignore")
_PATHS: Final = ("paths", "paths-ignore")
_FILTERS: Final[Mapping[str, tuple[str, ...]]] = {
    "push": (*_BRANCHES, *_PATHS, "tags", "tags-ignore"),
    "pull_request": (*_BRANCHES, *_PATHS),
    "pull_request_target": (*_BRANCHES, *_PATHS),
    "merge_group": _BRANCHES,
    "workflow_run": (*_BRANCHES, "workflows"),
    "image_version": ("names", "versions"),
}
EXCLUSIVE_FILTERS: Final = (_BRANCHES, _PATHS, ("tags", "tags-ignore"))
"""Pairs of filters that cannot be combined for the same event."""
FILTERS: Final = frozenset({*_BRANCHES, *_PATHS, "tags", "tags-ignore", "types", "workflows"})
"""The filters that are stored in a `Trigger`."""


def _build_event_shape(name: str, activities: str) -> Shape:
    fields = {key: NULL | one_or_more(NON_EMPTY) for key in _FILTERS.get(name, ())}
    if activities:
        # An event's types share most of their letters, so a new one is likely to look like a typo.
        fields["types"] = NULL | one_or_more(lenient(one_of(*activities.split()), open_ended=True))
    return NULL | lenient(record(fields))


_INPUT: Final = {"description": TEXT, "required": BOOLEAN}
_CALL_INPUT: Final = {**_INPUT, "type": one_of("string", "boolean", "number"), "default": TEXT.with_scope(RUN)}
_CALL: Final = {
    "inputs": map_of(record(_CALL_INPUT, required=["type"])),
    "secrets": map_of(NULL | record(_INPUT)),
    "outputs": map_of(record({"description": TEXT, "value": TEXT.with_scope(CALL_OUTPUTS)}, required=["value"])),
}
_DISPATCH_INPUT: Final = {
    **_INPUT,
    "type": one_of("string", "boolean", "number", "choice", "environment"),
    "default": TEXT,
    "options": list_of(TEXT),
    "deprecationMessage": TEXT,
}

EVENTS: Final[Mapping[str, Shape]] = {
    **{name: _build_event_shape(name, activities) for name, activities in _ACTIVITY_TYPES.items()},
    "repository_dispatch": NULL | lenient(record({"types": one_or_more(NON_EMPTY)})),
    "schedule": list_of(record({"cron": NON_EMPTY, "timezone": NON_EMPTY}, required=["cron"])),
    "workflow_call": NULL | record(_CALL),
    "workflow_dispatch": NULL | lenient(record({"inputs": NULL | map_of(NULL | lenient(record(_DISPATCH_INPUT)))})),
}

ON: Final = one_or_more(lenient(one_of(*EVENTS))) | record(EVENTS)


_PERMISSION_LEVELS: Final = one_of("read", "write", "none")
PERMISSION_SCOPES: Final = [
    "actions",
    "artifact-metadata",
    "attestations",
    "checks",
    "code-quality",
    "contents",
    "copilot-requests",
    "deployments",
    "discussions",
    "drives",
    "id-token",
    "issues",
    "models",
    "packages",
    "pages",
    "pull-requests",
    "repository-projects",
    "security-events",
    "statuses",
    "vulnerability-alerts",
]
_PERMISSIONS_SHAPE: Final = one_of("read-all", "write-all") | lenient(
    record(dict.fromkeys(PERMISSION_SCOPES, _PERMISSION_LEVELS))
)
_CACHE_MODE: Final = one_of("read", "write", "write-only", "none")
_SHELL: Final = {"shell": NON_EMPTY, "working-directory": NON_EMPTY}
_CONCURRENCY: Final = {"group": NON_EMPTY, "cancel-in-progress": BOOLEAN, "queue": one_of("single", "max")}

_CONTAINER: Final = {
    "image": NON_EMPTY,
    "options": TEXT,
    "env": map_of(TEXT.with_scope(scopes.JOB_OUTPUTS)),
    "ports": list_of(NON_EMPTY),
    "volumes": list_of(NON_EMPTY),
    "credentials": record({"username": NON_EMPTY, "password": NON_EMPTY}).with_scope(scopes.CREDENTIALS),
}
_SERVICE: Final = {**_CONTAINER, "entrypoint": TEXT, "command": TEXT}

_MATRIX_ENTRIES: Final = list_of(map_of(ANYTHING))
_MATRIX: Final = record({"include": _MATRIX_ENTRIES, "exclude": _MATRIX_ENTRIES}, others=list_of(ANYTHING))
_STRATEGY: Final = record({"fail-fast": BOOLEAN, "max-parallel": NUMBER, "matrix": _MATRIX}).with_scope(scopes.STRATEGY)

_ENVIRONMENT: Final = {"name": TEXT, "url": TEXT.with_scope(scopes.ENVIRONMENT_URL), "deployment": BOOLEAN}
_SNAPSHOT: Final = {"image-name": NON_EMPTY, "if": TEXT.with_scope(scopes.MATRIX_JOB), "version": NON_EMPTY}

_COMMON_STEP_KEYS: Final = {
    "id": NON_EMPTY,
    "name": TEXT.with_scope(scopes.STEP),
    "continue-on-error": BOOLEAN.with_scope(scopes.STEP),
}
_EXECUTABLE_STEP_KEYS: Final = {
    **_COMMON_STEP_KEYS,
    "if": condition(scopes.STEP_IF),
    "timeout-minutes": NUMBER.with_scope(scopes.STEP),
    "env": map_of(TEXT).with_scope(scopes.STEP),
    "background": BOOLEAN,
}
_RUN_STEP_KEYS: Final = {
    **_EXECUTABLE_STEP_KEYS,
    "run": TEXT.with_scope(scopes.STEP),
    "shell": NON_EMPTY,
    "working-directory": TEXT.with_scope(scopes.STEP),
}
_USES_STEP_KEYS: Final = {**_EXECUTABLE_STEP_KEYS, "uses": NON_EMPTY, "with": map_of(TEXT).with_scope(scopes.STEP)}
STEPS: Final = Shape()
STEPS.items = (
    record(_RUN_STEP_KEYS, required=["run"])
    | record(_USES_STEP_KEYS, required=["uses"])
    | record({**_COMMON_STEP_KEYS, "wait": one_or_more(NON_EMPTY)}, required=["wait"])
    | record({**_COMMON_STEP_KEYS, "wait-all": NULL | BOOLEAN}, required=["wait-all"])
    | record({**_COMMON_STEP_KEYS, "cancel": NON_EMPTY}, required=["cancel"])
    | record({"parallel": STEPS}, required=["parallel"])
)
STEPS.items.hidden = frozenset({"wait", "wait-all", "cancel"})

_COMMON_JOB_KEYS: Final = {
    "name": TEXT.with_scope(scopes.MATRIX_JOB),
    "needs": one_or_more(NON_EMPTY),
    "if": condition(scopes.JOB_IF),
    "strategy": _STRATEGY,
    "permissions": _PERMISSIONS_SHAPE,
    "cache-mode": _CACHE_MODE,
    "concurrency": (NON_EMPTY | record(_CONCURRENCY, required=["group"])).with_scope(scopes.MATRIX_JOB),
}
_REGULAR_JOB_KEYS: Final = {
    **_COMMON_JOB_KEYS,
    "runs-on": (one_or_more(NON_EMPTY) | record({"group": NON_EMPTY, "labels": one_or_more(NON_EMPTY)})).with_scope(
        scopes.MATRIX_JOB
    ),
    "timeout-minutes": NUMBER.with_scope(scopes.MATRIX_JOB),
    "cancel-timeout-minutes": NUMBER.with_scope(scopes.MATRIX_JOB),
    "continue-on-error": BOOLEAN.with_scope(scopes.MATRIX_JOB),
    "container": (TEXT | record(_CONTAINER)).with_scope(scopes.MATRIX_JOB),
    "services": map_of(NON_EMPTY | record(_SERVICE)).with_scope(scopes.MATRIX_JOB),
    "env": map_of(TEXT).with_scope(scopes.MATRIX_JOB_SECRETS),
    "environment": (TEXT | record(_ENVIRONMENT, required=["name"])).with_scope(scopes.MATRIX_JOB),
    "outputs": map_of(TEXT.with_scope(scopes.JOB_OUTPUTS)),
    "defaults": record({"run": record(_SHELL).with_scope(scopes.JOB_DEFAULTS)}),
    "steps": STEPS,
    "snapshot": NON_EMPTY | record(_SNAPSHOT, required=["image-name"]),
}
_CALLING_JOB_KEYS: Final = {
    **_COMMON_JOB_KEYS,
    "uses": NON_EMPTY,
    "with": map_of(TEXT.with_scope(scopes.MATRIX_JOB)),
    "secrets": one_of("inherit") | map_of(TEXT.with_scope(scopes.MATRIX_JOB_SECRETS)),
}
JOB: Final = record(_REGULAR_JOB_KEYS, required=["runs-on"]) | record(_CALLING_JOB_KEYS, required=["uses"])
JOB.extensions = {"labels": LABELS_KEY_WARNING}

WORKFLOW: Final = record(
    {
        "on": ON,
        "name": TEXT,
        "description": TEXT,
        "run-name": TEXT.with_scope(scopes.RUN),
        "defaults": record({"run": record(_SHELL)}),
        "env": map_of(TEXT).with_scope(scopes.WORKFLOW_ENV),
        "permissions": _PERMISSIONS_SHAPE,
        "cache-mode": _CACHE_MODE,
        "concurrency": (TEXT | record(_CONCURRENCY, required=["group"])).with_scope(scopes.RUN),
        "jobs": map_of(JOB),
    },
    required=["on", "jobs"],
)
WORKFLOW.extensions = {"labels": LABELS_KEY_WARNING}
allow_new_keys(WORKFLOW, misplaced=FILTERS)
