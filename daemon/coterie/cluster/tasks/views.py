"""API requests and views for worker tasks."""

from dataclasses import dataclass, field
from typing import Annotated, ClassVar, Final, Literal

from pydantic import ConfigDict, Field, JsonValue

from coterie.formats.request_fields import Priority
from coterie_protocols.clock.ops import REASON_CHARS_MAX, ExecutionGuarantee

TAGS_MAX: Final = 16
WAIT_S_MAX: Final = 86_400.0
TASKS_SHOWN_MAX: Final = 1000

Tag = Annotated[str, Field(pattern=r"^[A-Za-z0-9._+:-]{1,64}$")]
Seconds = Annotated[float, Field(ge=0.0, le=WAIT_S_MAX, allow_inf_nan=False)]
Reason = Annotated[str, Field(max_length=REASON_CHARS_MAX)]
TaskStatus = Literal["queued", "running", "success", "failure", "cancelled"]


@dataclass(frozen=True, slots=True)
class TaskRequest:
    """A task to submit. `care` is the execution guarantee.

    `key` is an idempotency key: submitting it again returns the original task.
    """

    __qualname__ = "TaskBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    name: Annotated[str, Field(min_length=1, max_length=256)]
    input: JsonValue = None
    tags: Annotated[tuple[Tag, ...], Field(max_length=TAGS_MAX)] = ()
    priority: Priority = 3.0
    retries: Annotated[int, Field(ge=0, le=100)] = 0
    care: ExecutionGuarantee = "normal"
    key: Annotated[str, Field(max_length=256)] = ""


@dataclass(frozen=True, slots=True)
class NextRequest:
    """A worker's request for a task. `tags` are the tags of the tasks that the worker can execute.

    The worker holds the task while the requesting process is alive or, with `for_parent`, while its parent process is
    alive. With `lease_s`, it instead holds the task for that many seconds after each heartbeat.
    """

    __qualname__ = "NextTaskBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    tags: Annotated[tuple[Tag, ...], Field(max_length=TAGS_MAX)] = ()
    wait_s: Seconds = 0.0
    lease_s: Annotated[float, Field(gt=0.0, le=WAIT_S_MAX, allow_inf_nan=False)] | None = None
    for_parent: bool = False


@dataclass(frozen=True, slots=True)
class TaskView:
    """A worker task. `worker` and `worker_name` identify the machine whose worker holds or held the task.

    `setback` describes the last failed attempt. Task lists omit `input` and `output`.
    """

    task: str
    name: str
    status: TaskStatus
    tags: tuple[str, ...]
    priority: float
    submitter: str
    submitted_at: str
    ended_at: str | None
    worker: str | None
    worker_name: str | None
    attempt: int
    reason: str
    key: str = ""
    setback: str = ""
    """Why and where the last attempt failed. Empty if no attempt has failed, or if the task has finished."""
    priority_now: float | None = None
    """The effective priority of a queued task, which rises as the task waits."""
    input: JsonValue = None
    output: JsonValue = None
    parent_run: str = ""
    """The run whose job submitted the task on behalf of `submitter`, or empty."""
    signer: str = ""
    """The machine that recorded the task. It differs from `submitter` only for a task from a job."""
    schema: Literal["coterie.task/1"] = "coterie.task/1"


@dataclass(frozen=True, slots=True)
class TasksView:
    """Worker tasks, newest first."""

    tasks: tuple[TaskView, ...]
    schema: Literal["coterie.tasks/1"] = "coterie.tasks/1"


@dataclass(frozen=True, slots=True)
class NextTaskView:
    """The task that was assigned to the worker, or null if none is available."""

    task: TaskView | None = field(default=None)
    schema: Literal["coterie.next-task/1"] = "coterie.next-task/1"
