"""Finds the steps of a workflow document at every depth."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coterie.engine.model import Json


def iter_all_steps(steps: "Iterable[Json]") -> "Iterator[dict[str, Json]]":
    """Yield all steps recursively, including compensations, map bodies and the steps of nested workflows."""
    for step in steps:
        yield step
        config = step.get("config", {})
        if "compensate" in step:
            yield from iter_all_steps([step["compensate"]])
        if step["type"] == "map" and isinstance(config.get("step"), dict):
            yield from iter_all_steps([config["step"]])
        if step["type"] == "workflow" and isinstance(config.get("document"), dict):
            yield from iter_all_steps(config["document"]["steps"])
