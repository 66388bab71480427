"""Engine settings."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, slots=True)
class EngineSettings:
    """The limits and options of an engine. Times are in seconds and sizes in bytes.

    `max_concurrent_tasks` limits running steps across all executions, and `threads_max` the threads for synchronous
    functions. Submissions beyond `queue_max` unfinished executions are rejected. `resources` is the capacity that
    steps share (see `StepSpec.resources`). Waiting steps gain one priority level per `ageing_s`. `grace_s` is how long
    a process has to exit before it is killed.

    Results larger than `result_inline_bytes_max` are stored in files, and `result_bytes_max` is the maximum size of a
    result. `output_bytes_max` limits captured output.

    With `isolate_functions`, Python functions are imported from the execution's source tree and run in worker
    processes. `env` is the environment that steps see. `work_dir` holds the workspaces of executions. `niceness` is
    added to this process's nice value for commands. `python` is the default interpreter of worker processes.
    """

    max_concurrent_tasks: int = 10
    threads_max: int = 10
    queue_max: int = 1000
    resources: Mapping[str, float] = field(default_factory=dict[str, float])
    ageing_s: float = 60.0
    grace_s: float = 5.0
    result_inline_bytes_max: int = 64 * 1024
    result_bytes_max: int = 64 * 1024 * 1024
    output_bytes_max: int = 16 * 1024 * 1024
    isolate_functions: bool = False
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    work_dir: Path | None = None
    niceness: int = 0
    python: Path | None = None
    state_root: Path | None = None
    """The directory of named states. By default, it is that of the user's local runs."""
    refuses_state: bool = False
    worker_idle_s: float = 60.0
    """How long a worker process may be idle before it is stopped."""
