"""Converts JSON documents from the daemon back into views, for logic that clients share with the daemon."""

from collections.abc import Iterable, Mapping
from dataclasses import fields
from typing import TYPE_CHECKING, Any, TypeVar

from coterie.cluster.views import JobStepsView, JobTestsView, JobView, ObstacleView, RunView, StepView
from coterie_protocols.scheduling.tasks.step_records import Annotation, FailedTest, LineRange

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

    from coterie.formats.documents import JobStepsDocument, RunDocument

View = TypeVar("View", bound="DataclassInstance")

_ITEM_TYPES: Mapping[str, "type[DataclassInstance]"] = {
    "jobs": JobView,
    "refused_by": ObstacleView,
    "steps": StepView,
    "annotations": Annotation,
    "line_ranges": LineRange,
    "failures": FailedTest,
}
"""The view type of the items in each list of nested documents, by key."""


def parse_run(document: "RunDocument") -> RunView:
    """Return the view of a run."""
    return _parse(RunView, document)


def parse_steps(documents: "Iterable[JobStepsDocument]") -> list[JobStepsView]:
    """Return the views of a run's step records."""
    return [_parse(JobStepsView, document) for document in documents]


def _parse(view: type[View], document: Mapping[str, Any]) -> View:
    """Ignore keys from a newer daemon, and use the defaults for keys that an older daemon omits."""
    values = {field.name: document[field.name] for field in fields(view) if field.init and field.name in document}
    for key, value in values.items():
        if key in _ITEM_TYPES:
            values[key] = tuple(_parse(_ITEM_TYPES[key], item) for item in value)
        elif key == "tests" and value:
            values[key] = _parse(JobTestsView, value)
        elif isinstance(value, list):
            values[key] = tuple(document[key])
    return view(**values)
