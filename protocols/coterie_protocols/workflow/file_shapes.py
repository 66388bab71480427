"""The schema of a workflow file: the values allowed at each location, and the contexts available there.

Sources: docs.github.com, "Workflow syntax" and "Contexts reference"; GitHub's workflow schema.
"""

from collections.abc import Mapping
from typing import Final

from coterie_protocols.workflow import availability as scopes
from coterie_protocols.workflow.availability import CALL_OUTPUTS, RUN
from coterie_protocols.workflow.shapes import (
    ANYTHING,
    BOOLEAN,
    FILLED,
    NULL,
    NUMBER,
    TEXT,
    Shape,
    condition,
    lenient,
    listed,
    one_or_more,
    record,
    table,
    words,
)
from coterie_protocols.workflow.tags import LABELS_REFUSED

_CHANGES: Final = "created edited deleted"
_CARDS: Final = f"{_CHANGES} moved"
_PULL_REQUEST: Final = (
    "assigned unassigned labeled unlabeled opened edited closed reopened synchronize converted_to_draft locked "
    "unlocked enqueued dequeued milestoned demilestoned ready_for_review review_requested review_request_removed "
    "auto_merge_enabled auto_merge_disabled stacked"
)
_ACTIVITIES: Final[Mapping[str, str]] = {
    "branch_protection_rule": _CHANGES,
    "check_run": "completed created rerequested requested_action",
    "check_suite": "completed",
    "create": "",
    "delete": "",
    "deployment": "",
    "deployment_status": "",
    "discussion": (
        f"{_CHANGES} transferred pinned unpinned labeled unlabeled locked unlocked category_changed answered unanswered"
    ),
    "discussion_comment": _CHANGES,
    "fork": "",
    "gollum": "",
    "image_version": "created ready deleted",
    "issue_comment": _CHANGES,
    "issues": (
        "opened edited deleted transferred pinned unpinned closed reopened assigned unassigned labeled unlabeled "
        "locked unlocked milestoned demilestoned field_added field_removed typed untyped"
    ),
    "label": _CHANGES,
    "merge_group": "checks_requested",
    "milestone": f"{_CHANGES} closed opened",
    "page_build": "",
    "project": f"{_CHANGES} closed reopened",
    "project_card": f"{_CARDS} converted",
    "project_column": f"{_CARDS} updated",
    "public": "",
    "pull_request": _PULL_REQUEST,
    "pull_request_comment": _CHANGES,
    "pull_request_review": "submitted edited dismissed",
    "pull_request_review_comment": _CHANGES,
    "pull_request_target": _PULL_REQUEST,
    "push": "",
    "registry_package": "published updated",
    "release": f"published unpublished {_CHANGES} prereleased released",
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
EXCLUSIVE: Final = (_BRANCHES, _PATHS, ("tags", "tags-ignore"))
"""Pairs of filters that cannot be combined for the same event."""
FILTERS: Final = frozenset({*_BRANCHES, *_PATHS, "tags", "tags-ignore", "types", "workflows"})
"""The filters that are stored in a `Trigger`."""


def _event(name: str, activities: str) -> Shape:
    fields = {key: NULL | one_or_more(FILLED) for key in _FILTERS.get(name, ())}
    if activities:
        fields["types"] = NULL | one_or_more(lenient(words(*activities.split())))
    return NULL | lenient(record(fields))


_INPUT: Final = {"description": TEXT, "required": BOOLEAN}
_CALL_INPUT: Final = {**_INPUT, "type": words("string", "boolean", "number"), "default": TEXT.within(RUN)}
_CALL: Final = {
    "inputs": table(record(_CALL_INPUT, required=["type"])),
    "secrets": table(NULL | record(_INPUT)),
    "outputs": table(record({"description": TEXT, "value": TEXT.within(CALL_OUTPUTS)}, required=["value"])),
}
_DISPATCH_INPUT: Final = {
    **_INPUT,
    "type": words("string", "boolean", "number", "choice", "environment"),
    "default": TEXT,
    "options": listed(TEXT),
    "deprecationMessage": TEXT,
}

EVENTS: Final[Mapping[str, Shape]] = {
    **{name: _event(name, activities) for name, activities in _ACTIVITIES.items()},
    "repository_dispatch": NULL | lenient(record({"types": one_or_more(FILLED)})),
    "schedule": listed(record({"cron": FILLED, "timezone": FILLED}, required=["cron"])),
    "workflow_call": NULL | record(_CALL),
    "workflow_dispatch": NULL | lenient(record({"inputs": NULL | table(NULL | lenient(record(_DISPATCH_INPUT)))})),
}

ON: Final = one_or_more(lenient(words(*EVENTS))) | record(EVENTS)


_LEVELS: Final = words("read", "write", "none")
_PERMISSIONS: Final = (
    "actions artifact-metadata attestations checks code-quality contents copilot-requests deployments discussions "
    "drives id-token issues models packages pages pull-requests repository-projects security-events statuses "
    "vulnerability-alerts"
)
_GRANTED: Final = words("read-all", "write-all") | lenient(record(dict.fromkeys(_PERMISSIONS.split(), _LEVELS)))
_SHELL: Final = {"shell": FILLED, "working-directory": FILLED}
_CONCURRENCY: Final = {"group": FILLED, "cancel-in-progress": BOOLEAN, "queue": words("single", "max")}

_CONTAINER: Final = {
    "image": FILLED,
    "options": TEXT,
    "env": table(TEXT.within(scopes.JOB_OUTPUTS)),
    "ports": listed(FILLED),
    "volumes": listed(FILLED),
    "credentials": record({"username": FILLED, "password": FILLED}).within(scopes.CREDENTIALS),
}
_SERVICE: Final = {**_CONTAINER, "entrypoint": TEXT, "command": TEXT}

_ADDITIONS: Final = listed(table(ANYTHING))
_MATRIX: Final = record({"include": _ADDITIONS, "exclude": _ADDITIONS}, others=listed(ANYTHING))
_STRATEGY: Final = record({"fail-fast": BOOLEAN, "max-parallel": NUMBER, "matrix": _MATRIX}).within(scopes.STRATEGY)

_ENVIRONMENT: Final = {"name": TEXT, "url": TEXT.within(scopes.ENVIRONMENT_URL), "deployment": BOOLEAN}
_SNAPSHOT: Final = {"image-name": FILLED, "if": TEXT.within(scopes.CELL), "version": FILLED}

_ANY_STEP: Final = {"id": FILLED, "name": TEXT.within(scopes.STEP), "continue-on-error": BOOLEAN.within(scopes.STEP)}
_ACTIVE_STEP: Final = {
    **_ANY_STEP,
    "if": condition(scopes.STEP_IF),
    "timeout-minutes": NUMBER.within(scopes.STEP),
    "env": table(TEXT).within(scopes.STEP),
    "background": BOOLEAN,
}
_RUN: Final = {
    **_ACTIVE_STEP,
    "run": TEXT.within(scopes.STEP),
    "shell": FILLED,
    "working-directory": TEXT.within(scopes.STEP),
}
_USES: Final = {**_ACTIVE_STEP, "uses": FILLED, "with": table(TEXT).within(scopes.STEP)}
STEPS: Final = Shape()
STEPS.items = (
    record(_RUN, required=["run"])
    | record(_USES, required=["uses"])
    | record({**_ANY_STEP, "wait": one_or_more(FILLED)}, required=["wait"])
    | record({**_ANY_STEP, "wait-all": NULL | BOOLEAN}, required=["wait-all"])
    | record({**_ANY_STEP, "cancel": FILLED}, required=["cancel"])
    | record({"parallel": STEPS}, required=["parallel"])
)
STEPS.items.hidden = frozenset({"wait", "wait-all", "cancel"})

_ANY_JOB: Final = {
    "name": TEXT.within(scopes.CELL),
    "needs": one_or_more(FILLED),
    "if": condition(scopes.JOB_IF),
    "strategy": _STRATEGY,
    "permissions": _GRANTED,
    "concurrency": (FILLED | record(_CONCURRENCY, required=["group"])).within(scopes.CELL),
}
_OWN_JOB: Final = {
    **_ANY_JOB,
    "runs-on": (one_or_more(FILLED) | record({"group": FILLED, "labels": one_or_more(FILLED)})).within(scopes.CELL),
    "timeout-minutes": NUMBER.within(scopes.CELL),
    "cancel-timeout-minutes": NUMBER.within(scopes.CELL),
    "continue-on-error": BOOLEAN.within(scopes.CELL),
    "container": (TEXT | record(_CONTAINER)).within(scopes.CELL),
    "services": table(FILLED | record(_SERVICE)).within(scopes.CELL),
    "env": table(TEXT).within(scopes.CELL_SECRETS),
    "environment": (TEXT | record(_ENVIRONMENT, required=["name"])).within(scopes.CELL),
    "outputs": table(TEXT.within(scopes.JOB_OUTPUTS)),
    "defaults": record({"run": record(_SHELL).within(scopes.JOB_DEFAULTS)}),
    "steps": STEPS,
    "snapshot": FILLED | record(_SNAPSHOT, required=["image-name"]),
}
_CALLING_JOB: Final = {
    **_ANY_JOB,
    "uses": FILLED,
    "with": table(TEXT.within(scopes.CELL)),
    "secrets": words("inherit") | table(TEXT.within(scopes.CELL_SECRETS)),
}
JOB: Final = record(_OWN_JOB, required=["runs-on"]) | record(_CALLING_JOB, required=["uses"])
JOB.foreign = {"labels": LABELS_REFUSED}

WORKFLOW: Final = record(
    {
        "on": ON,
        "name": TEXT,
        "description": TEXT,
        "run-name": TEXT.within(scopes.RUN),
        "defaults": record({"run": record(_SHELL)}),
        "env": table(TEXT).within(scopes.WORKFLOW_ENV),
        "permissions": _GRANTED,
        "concurrency": (TEXT | record(_CONCURRENCY, required=["group"])).within(scopes.RUN),
        "jobs": table(JOB),
    },
    required=["on", "jobs"],
)
WORKFLOW.foreign = {"labels": LABELS_REFUSED}
