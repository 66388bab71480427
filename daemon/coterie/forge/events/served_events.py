"""The events of a forge that polling can derive."""

from collections.abc import Container
from typing import Final

from coterie_protocols.workflow.model import Trigger

GIT_EVENTS: Final = frozenset(
    {"push", "create", "delete", "schedule", "workflow_call", "workflow_dispatch", "workflow_run"}
)
"""The events that are served for every repository."""
FORGE_EVENTS: Final = frozenset({"pull_request", "merge_group", "release"})
ALL_SERVED_EVENTS: Final = GIT_EVENTS | FORGE_EVENTS | {"pull_request_target"}
UNSERVED_TYPES: Final = frozenset({"enqueued", "dequeued"})
"""The activity types of pull requests that polling cannot derive from the forge's list of pull requests."""


def list_unserved(trigger: Trigger, served: Container[str]) -> set[str]:
    """Return a trigger's event if it is not served, and otherwise each unserved activity type as EVENT:TYPE."""
    if trigger.event not in served:
        return {trigger.event}
    return {f"{trigger.event}:{name}" for name in UNSERVED_TYPES.intersection(trigger.types or ())}
