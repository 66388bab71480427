"""Pins the images of a run, and reserves its tasks for the machines that have them. See SPEC.md section 7.9."""

from collections.abc import Container, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from coterie_protocols.names import IMAGE_LABEL_PREFIX, IMAGE_PLANNING_LABEL
from coterie_protocols.runner_labels import resolve_provider_label
from coterie_protocols.workflow.model import Plan, PlannedJob, RunOptions, Submission

if TYPE_CHECKING:  # local runs import this module, and do not need the clock
    from coterie_protocols.clock.ops import TaskSpec


def pin_images(submission: Submission, images: Mapping[str, str]) -> Submission:
    """Record in the plan those of the labels' images that its jobs can use."""
    if images and not has_unknown_labels(submission.plan):
        used = select_image_labels(list_uncontained_labels(submission.plan.jobs), images)
        images = {label: id_ for label, id_ in images.items() if label in used}
    return replace(submission, options=replace(submission.options, images=images)) if images else submission


def list_uncontained_labels(jobs: Iterable[PlannedJob]) -> list[str]:
    """Return the labels of the jobs that can run in an image. One with `container` runs in that instead."""
    return [label for job in jobs if job.container is None for label in job.labels]


def has_unknown_labels(plan: Plan) -> bool:
    return any(job.deferred or job.call is not None for job in plan.jobs)


def list_job_images(labels: Iterable[str], options: RunOptions) -> list[str]:
    """Return the IDs of the images that these labels have. A job runs in the first."""
    return list(dict.fromkeys(options.images[label] for label in select_image_labels(labels, options.images)))


def select_image_labels(labels: Iterable[str], images: Container[str]) -> list[str]:
    """Return the labels that have images. A provider's label without one stands for the label that it implies."""
    resolved = (label if label in images else resolve_provider_label(label) for label in map(str.lower, labels))
    return [label for label in resolved if label in images]


def require_images(task: "TaskSpec", ids: Iterable[str]) -> "TaskSpec":
    labels = tuple(IMAGE_LABEL_PREFIX + id_ for id_ in dict.fromkeys(ids))
    return replace(task, labels=(*task.labels, *labels)) if labels else task


def reserve_for_options(task: "TaskSpec", options: RunOptions, *, has_container: bool = False) -> "TaskSpec":
    """Add the labels that keep a job from machines without its image, and a task from older releases.

    An older release would replace a placeholder by tasks that do not require their images, and would run a job without
    the secrets of patterns.
    """
    from coterie_protocols.scheduling.authority.approval import get_gate

    if not task.deferred and not has_container:
        task = require_images(task, list_job_images(task.labels, options))
    is_reserved = (options.has_pattern_secrets or (task.deferred and task.is_expandable)) and get_gate(task) is None
    return replace(task, labels=(*task.labels, IMAGE_PLANNING_LABEL)) if is_reserved else task
