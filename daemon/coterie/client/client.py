"""Workflows handed to the daemon of this machine, from Python: `Client().submit(...)`.

run = Client().submit(etl.build("https://example.org"), key="nightly-2026-11-21")
print(run.wait(timeout=600).outputs)
"""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Unpack, assert_never, overload

from coterie.client.calls.client import find_client
from coterie.client.calls.connection import Document
from coterie.client.execution import Execution
from coterie.client.registering import register_scheduled
from coterie.client.request import prepare, upload_tree
from coterie.client.run import Run
from coterie.client.schedule import ScheduleOptions, schedule_of
from coterie.client.spread import submit_spread
from coterie.client.worker_task import WorkerTask, next_task
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.definition import Workflow
    from coterie.engine.model import WorkflowSpec

Placement = Literal["local", "run", "job"]
"""Where an execution runs. local: this daemon. run: whole, by one peer of the coterie. job: each step by some peer."""

EXECUTIONS_MAX = 100
TASKS_MAX = 100


class Client:
    """The daemon at `socket`, else at COTERIE_SOCKET, else that of the user's or the system's service.

    Every call raises DaemonNotRunning where none answers, and a UserError for what cannot be. It holds no connection:
    it may be used from several threads, and needs no closing.
    """

    def __init__(self, socket: str | Path | None = None) -> None:
        self.calls = find_client(None if socket is None else Path(socket))

    @overload
    def submit(
        self,
        what: "Workflow | WorkflowSpec | str | Path",
        inputs: Mapping[str, Any] | None = None,
        *,
        key: str | None = None,
        retry: bool = False,
        priority: float | None = None,
        source: bool | str | Path = True,
        placement: Literal["local"] = "local",
    ) -> Execution: ...
    @overload
    def submit(
        self,
        what: "Workflow | WorkflowSpec | str | Path",
        inputs: Mapping[str, Any] | None = None,
        *,
        priority: float | None = None,
        source: bool | str | Path = True,
        placement: Literal["run", "job"],
    ) -> Run: ...
    def submit(
        self,
        what: "Workflow | WorkflowSpec | str | Path",
        inputs: Mapping[str, Any] | None = None,
        *,
        key: str | None = None,
        retry: bool = False,
        priority: float | None = None,
        source: bool | str | Path = True,
        placement: Placement = "local",
    ) -> Any:
        """Submits a workflow; it is durable when this returns, and goes on whatever becomes of this process.

        `what` is a `Workflow`, what a decorated workflow's `.build(...)` returned, a `WorkflowSpec`, or the path of a
        `coterie: 1` file. Returns an `Execution`, or a `Run` where the coterie carries it out (`placement`). The same
        `key` again gives the execution that was submitted with it first; with `retry`, where that failed, a new one
        that keeps what had completed and has not changed. Lower `priority` is sooner. With `source` the tree around the
        functions goes along where a step needs it, or the tree that it names. Raises InvalidWorkflow, UserError.
        """
        match placement:
            case "local":
                return self._execute(what, inputs or {}, key, retry, priority, source)
            case "run" | "job":
                if key is not None:
                    raise UserError("a run of the coterie has no key", "leave out key, or use placement local")
                prepared = prepare(what, None if isinstance(source, bool) else Path(source))
                return submit_spread(self.calls, prepared, inputs or {}, placement, priority, source is not False)
            case _:
                assert_never(placement)

    def register(
        self,
        name: str,
        what: "Workflow | WorkflowSpec | str | Path",
        inputs: Mapping[str, Any] | None = None,
        *,
        source: bool | str | Path = True,
        **schedule: Unpack[ScheduleOptions],
    ) -> Document:
        """Has the daemon run a workflow at the times `cron`, in UTC or `timezone`; `what` is as for `submit`.

        register("nightly", etl.build("2026"), cron="0 3 * * *", timezone="Europe/Berlin")

        The same name again replaces it. Without `runs_on` this machine runs it, with this interpreter; else one that
        offers these labels, with its daemon's own, or `python` there. `env` are variables for its steps; secrets come
        by them: {"DB_PASSWORD": "${{ secrets.DB_PASSWORD }}"}. `missed` ("skip", "latest", "all") says which times are
        made up for if no machine was up, `overlap` ("allow", "skip", "cancel") what happens if the last run still runs.
        Returns coterie.registration/1. Raises InvalidWorkflow, CannotSpread, UserError.
        """
        wanted = schedule_of(schedule)
        prepared = prepare(what, None if isinstance(source, bool) else Path(source))
        return dict(
            register_scheduled(self.calls, name, prepared, inputs or {}, wanted, with_source=source is not False)
        )

    def execution(self, name: str) -> Execution:
        """One execution: by id, unique prefix of it, @last, @last-failed, or a workflow's id. Raises Refused."""
        return Execution(self.calls, self.calls.execution(name))

    def executions(self, limit: int = EXECUTIONS_MAX, *, workflow: str | None = None) -> list[Execution]:
        """The newest first, of one workflow or of all."""
        return [Execution(self.calls, document) for document in self.calls.executions(limit, workflow)]

    def rerun(
        self, run: str, *, failed: bool = False, job: str | None = None, secrets: Mapping[str, str] | None = None
    ) -> Run:
        """Runs an ended run of the coterie again, by its id or a unique prefix of it, as `Run.rerun` does."""
        return Run(self.calls, self.calls.run(run)).rerun(failed=failed, job=job, secrets=secrets)

    def submit_task(
        self,
        name: str,
        input: Any = None,
        *,
        tags: Iterable[str] = (),
        priority: float = 3.0,
        retries: int = 0,
        care: Literal["normal", "careful", "at-most-once"] = "normal",
        key: str = "",
    ) -> WorkerTask:
        """Submits a task for workers, with an input that has a form in JSON; it is durable when this returns.

        A worker that names all of `tags` gets it. Lower `priority` is sooner. A failure is tried again `retries` times.
        With `care` careful it begins 1.5 s later and hardly ever twice; at-most-once, it fails if its worker is lost.
        The same `key` again gives the task that was submitted with it first.
        """
        request = {"name": name, "input": input, "tags": list(tags), "priority": priority, "retries": retries}
        return WorkerTask(self.calls, self.calls.submit_task({**request, "care": care, "key": key}))

    def next_task(
        self, tags: Iterable[str] = (), *, wait: float | None = None, lease: float | None = None
    ) -> WorkerTask | None:
        """Waits for a task that a worker with these tags can do. None if there is none within `wait` seconds.

        It is this process's while it lives, and then goes to another worker; with `lease` it is for so many seconds
        after each `heartbeat()`. End it with `complete()` or `fail()`.
        """
        return next_task(self.calls, tags, wait, lease)

    def task(self, name: str) -> WorkerTask:
        """One task for workers: by id, unique prefix of it, or key. Raises Refused."""
        return WorkerTask(self.calls, self.calls.task(name))

    def tasks(self, limit: int = TASKS_MAX) -> list[WorkerTask]:
        """The newest tasks for workers first, without their inputs and outputs."""
        return [WorkerTask(self.calls, document) for document in self.calls.tasks(limit)["tasks"]]

    def _execute(
        self,
        what: "Workflow | WorkflowSpec | str | Path",
        inputs: Mapping[str, Any],
        key: str | None,
        retry: bool,
        priority: float | None,
        source: bool | str | Path,
    ) -> Execution:
        prepared = prepare(what, None if isinstance(source, bool) else Path(source))
        request: Document = {"document": prepared.document, "inputs": dict(inputs)}
        if key is not None:
            request["key"] = key
        if retry:
            request["retry"] = True
        if priority is not None:
            request["priority"] = priority
        if source is not False and prepared.root is not None:
            request["source"] = upload_tree(self.calls, prepared.root)
        return Execution(self.calls, self.calls.execute(request))
