"""Requests about tasks for workers, and the views that answer them."""

from dataclasses import dataclass, field
from typing import Annotated, ClassVar, Final, Literal

from pydantic import ConfigDict, Field, JsonValue

from coterie.formats.request_fields import Priority
from coterie_protocols.clock.ops import REASON_CHARS_MAX, Care

TAGS_MAX: Final = 16
WAIT_S_MAX: Final = 86_400.0
TASKS_SHOWN_MAX: Final = 1000

Tag = Annotated[str, Field(pattern=r"^[A-Za-z0-9._+:-]{1,64}$")]
Seconds = Annotated[float, Field(ge=0.0, le=WAIT_S_MAX, allow_inf_nan=False)]
Reason = Annotated[str, Field(max_length=REASON_CHARS_MAX)]
TaskStatus = Literal["queued", "running", "success", "failure", "cancelled"]


@dataclass(frozen=True, slots=True)
class TaskRequest:
    """A task to submit. The same `key` again gives the task that was submitted with it first."""

    __qualname__ = "TaskBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    name: Annotated[str, Field(min_length=1, max_length=256)]
    input: JsonValue = None
    tags: Annotated[tuple[Tag, ...], Field(max_length=TAGS_MAX)] = ()
    priority: Priority = 3.0
    retries: Annotated[int, Field(ge=0, le=100)] = 0
    care: Care = "normal"
    key: Annotated[str, Field(max_length=256)] = ""


@dataclass(frozen=True, slots=True)
class NextRequest:
    """A worker that asks for a task; it names the tags of tasks that it can do.

    It may keep the task while the process that asks lives, or where `for_parent`, the one that started that process.
    With `lease_s` it may for so many seconds after each heartbeat instead.
    """

    __qualname__ = "NextTaskBody"
    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title=__qualname__)

    tags: Annotated[tuple[Tag, ...], Field(max_length=TAGS_MAX)] = ()
    wait_s: Seconds = 0.0
    lease_s: Annotated[float, Field(gt=0.0, le=WAIT_S_MAX, allow_inf_nan=False)] | None = None
    for_parent: bool = False


@dataclass(frozen=True, slots=True)
class TaskView:
    """A task for workers. `worker` is the machine of the worker that has or had it, `worker_name` that machine's name.

    Lists leave `input` and `output` out.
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
    """The reason why the last attempt came to nothing, and where; empty before that, and once the task has ended."""
    priority_now: float | None = None
    """The priority of a task that waits: it rises with the time."""
    input: JsonValue = None
    output: JsonValue = None
    schema: Literal["coterie.task/1"] = "coterie.task/1"


@dataclass(frozen=True, slots=True)
class TasksView:
    """Tasks for workers, the newest first."""

    tasks: tuple[TaskView, ...]
    schema: Literal["coterie.tasks/1"] = "coterie.tasks/1"


@dataclass(frozen=True, slots=True)
class NextTaskView:
    """The task that a worker gets; None if there is none for it now."""

    task: TaskView | None = field(default=None)
    schema: Literal["coterie.next-task/1"] = "coterie.next-task/1"
