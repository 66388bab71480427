"""Parsing of scale set queue messages, which are JSON with a JSON-encoded body.

Source: github.com/actions/scaleset, types.go and client.go.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coterie.forge.client.responses import ApiError

JOB_MESSAGES_TYPE: Final = "RunnerScaleSetJobMessages"
ASSIGNED_JOBS_KEY: Final = "totalAssignedJobs"


@dataclass(frozen=True, slots=True)
class QueueUpdate:
    """The number of waiting and running jobs, and the names of the runners that started or completed a job."""

    demand: int
    started: tuple[str, ...] = ()
    completed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class QueueMessage:
    """A queue message. `offered` holds the request IDs of jobs that must be acquired before they count as demand."""

    id: int
    update: QueueUpdate
    offered: tuple[int, ...] = ()


def parse_queue_message(document: Any) -> QueueMessage:
    """Parse a response from the queue. Raise ApiError if it is malformed."""
    try:
        jobs = (
            json.loads(document.get("body") or "[]")
            if document.get("messageType", JOB_MESSAGES_TYPE) == JOB_MESSAGES_TYPE
            else []
        )
        by_type: dict[str, list[Mapping[str, Any]]] = {}
        for job in jobs:
            by_type.setdefault(job["messageType"], []).append(job)
        return QueueMessage(
            id=int(document["messageId"]),
            update=QueueUpdate(
                demand=max(parse_assigned_jobs(document.get("statistics")), _count_newly_assigned(by_type)),
                started=_extract_runner_names(by_type.get("JobStarted", [])),
                completed=_extract_runner_names(by_type.get("JobCompleted", [])),
            ),
            offered=tuple(int(job["runnerRequestId"]) for job in by_type.get("JobAvailable", [])),
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ApiError(f"the job queue sent a malformed message: {error!r}") from None


def parse_assigned_jobs(statistics: Any) -> int:
    """Return the number of jobs assigned to a scale set, including running ones.

    Raise ValueError, TypeError or AttributeError if `statistics` is malformed.
    """
    return int((statistics or {}).get(ASSIGNED_JOBS_KEY, 0))


def _count_newly_assigned(by_type: Mapping[str, list[Mapping[str, Any]]]) -> int:
    """Count the jobs that a message assigns. The message's statistics may not include these jobs yet."""
    completed = {_get_job_id(job) for job in by_type.get("JobCompleted", [])}
    return len({_get_job_id(job) for job in by_type.get("JobAssigned", [])} - completed)


def _get_job_id(job: Mapping[str, Any]) -> object:
    """Return a job's identity. github.com sends `jobId` and a request ID of 0, and older servers only the latter."""
    return job.get("jobId") or job["runnerRequestId"]


def _extract_runner_names(jobs: list[Mapping[str, Any]]) -> tuple[str, ...]:
    """Return the runner names of jobs. A job that was cancelled while waiting has none."""
    return tuple(str(job["runnerName"]) for job in jobs if job.get("runnerName"))
