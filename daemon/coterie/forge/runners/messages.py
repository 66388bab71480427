"""Reads the messages of a scale set's queue: JSON, and inside it a text that is JSON again.

Source: github.com/actions/scaleset, types.go and client.go.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coterie.forge.answers import ApiError

JOBS: Final = "RunnerScaleSetJobMessages"
ASSIGNED: Final = "totalAssignedJobs"


@dataclass(frozen=True, slots=True)
class QueueNews:
    """The jobs that wait for a runner or have one, and the names of runners that took or ended a job."""

    demand: int
    started: tuple[str, ...] = ()
    completed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class QueueMessage:
    """One message. `offered` are the requests of jobs that have to be accepted before they count."""

    id: int
    news: QueueNews
    offered: tuple[int, ...] = ()


def read_message(document: Any) -> QueueMessage:
    """The message in an answer of the queue. Raises ApiError."""
    try:
        jobs = json.loads(document.get("body") or "[]") if document.get("messageType", JOBS) == JOBS else []
        by_type: dict[str, list[Mapping[str, Any]]] = {}
        for job in jobs:
            by_type.setdefault(job["messageType"], []).append(job)
        return QueueMessage(
            id=int(document["messageId"]),
            news=QueueNews(
                demand=max(assigned_jobs(document.get("statistics")), _newly_assigned(by_type)),
                started=_runners(by_type.get("JobStarted", [])),
                completed=_runners(by_type.get("JobCompleted", [])),
            ),
            offered=tuple(int(job["runnerRequestId"]) for job in by_type.get("JobAvailable", [])),
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ApiError(f"the queue of jobs sent a message that cannot be read: {error!r}") from None


def assigned_jobs(statistics: Any) -> int:
    """The jobs that a scale set has to run, those that run included. Raises ValueError, TypeError, AttributeError."""
    return int((statistics or {}).get(ASSIGNED, 0))


def _newly_assigned(by_type: Mapping[str, list[Mapping[str, Any]]]) -> int:
    """The jobs that a message assigns: its statistics may not count them yet."""
    ended = {job["runnerRequestId"] for job in by_type.get("JobCompleted", [])}
    return len({job["runnerRequestId"] for job in by_type.get("JobAssigned", [])} - ended)


def _runners(jobs: list[Mapping[str, Any]]) -> tuple[str, ...]:
    """The runners of jobs; a job that was cancelled while it waited has none."""
    return tuple(str(job["runnerName"]) for job in jobs if job.get("runnerName"))
