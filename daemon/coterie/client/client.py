"""The Python API for submitting workflows to the local daemon: `Client().submit(...)`.

run = Client().submit(etl.build("https://example.org"), key="nightly-2026-11-21")
print(run.wait(timeout=600).outputs)
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Unpack, assert_never, overload

from coterie.client.calls.client import find_client
from coterie.client.calls.connection import Document
from coterie.client.distributed import submit_distributed
from coterie.client.execution import Execution
from coterie.client.registration import register_scheduled
from coterie.client.request import prepare, upload_tree
from coterie.client.run import Run
from coterie.client.schedule import ScheduleOptions, parse_schedule
from coterie.client.worker_task import WorkerTask, next_task
from coterie.formats.documents import DeploymentsDocument, TimingsDocument
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.definition import Requirements, Workflow
    from coterie.engine.model import WorkflowSpec

Placement = Literal["local", "run", "job"]
"""Where a workflow runs: on this daemon (local), entirely on one machine (run), or each step on any machine (job)."""

EXECUTIONS_MAX = 100
TASKS_MAX = 100


class Client:
    """A client for the local daemon.

    It connects to `socket` if given, which can be `ssh://HOST`, otherwise to COTERIE_SOCKET, otherwise to the user or
    system service. Any method may raise DaemonNotRunning, or another UserError for an invalid request. The client is
    thread-safe, and does not need to be closed.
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
        care: Literal["normal", "careful", "at-most-once"] = "normal",
        include: Sequence[str] = (),
        exclude: Sequence[str] = (),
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
        care: Literal["normal", "careful", "at-most-once"] = "normal",
        include: Sequence[str] = (),
        exclude: Sequence[str] = (),
    ) -> Any:
        """Submit a workflow. The submission is durable on return, and the workflow continues if this process exits.

        `what` is a `Workflow`, the result of a decorated workflow's `.build(...)`, a `WorkflowSpec`, or the path of a
        `coterie: 1` file. `inputs` are the values of the workflow's inputs.

        `placement` selects where it runs: "local" on this daemon, "run" entirely on one machine, or "job" with each
        step on any machine. Return an `Execution` for "local", and a `Run` otherwise.
        `care` is the execution guarantee of a `Run`: with "at-most-once", the job of a lost machine fails.

        `key` is an idempotency key, for local placement only: submitting it again returns the first execution. If that
        execution failed and `retry` is set, a new one starts and keeps the completed steps that have not changed.
        Otherwise, a key that was used with other inputs, arguments or steps is refused.

        Lower `priority` values run first. `source` selects the source tree that is uploaded if a step needs one: True
        for the tree that contains the functions, a path for that tree, or False for none. For a `Run`, `include`
        and `exclude` are as for `map`.

        Raise InvalidWorkflow if the workflow is invalid, and UserError if it cannot be submitted.
        """
        match placement:
            case "local":
                for name, is_set in (("care", care != "normal"), ("include", include), ("exclude", exclude)):
                    if is_set:
                        raise UserError(
                            f"`{name}` is not supported with local placement", "use placement='run' or 'job'"
                        )
                return self._execute(what, inputs or {}, key, retry, priority, source)
            case "run" | "job":
                if key is not None:
                    raise UserError(
                        "`key` is only supported with local placement", "omit key, or use placement='local'"
                    )
                from coterie.client.sending import Sender

                sender = Sender(self.calls)
                prepared = prepare(what, None if isinstance(source, bool) else Path(source), sender)
                return submit_distributed(
                    self.calls,
                    prepared,
                    inputs or {},
                    placement,
                    priority,
                    source is not False,
                    care=care,
                    sender=sender,
                    sources=prepared.select_sources(include, exclude),
                )
            case _:
                assert_never(placement)

    def map(
        self,
        function: Callable[..., Any],
        items: Iterable[Any],
        /,
        *more: Iterable[Any],
        requirements: "Requirements" = (),
        return_exceptions: bool = False,
        source: bool | str | Path = True,
        **keywords: Any,
    ) -> Iterator[Any]:
        """Call a function or a task for each item on all machines, and yield the results in order as they finish.

        `for title in Client().map(fetch, urls, max_retries=2, requirements=["lxml"]): print(title)`

        With `more` lists, each call gets one item from each. `keywords` are `max_parallel`, the options of `@task`, and
        arguments for every call. `requirements` are those of `@workflow`, and `source` is as for `submit`.

        These keywords mean what the options of `coterie exec` do, unless the function has a parameter of that name:

        - `env`: variables that every machine can read, as a dict, or as a list of names from this process.
        - `secrets`: masked variables, in the same forms. A name can also be that of a stored secret. A map
          whose inputs contain such a value is refused, and an item whose result does fails.
        - `reveal_secrets`: the names of the secrets that results may contain, for every machine to read.
        - `include`: patterns for files that travel although Git ignores them.
        - `exclude`: patterns for files that stay here, and that the function does not need.

        The map starts now. A failed item raises `ItemFailed` in its turn, or yields that with `return_exceptions`.
        That exception, Ctrl-C, and closing or dropping the iterator after its first result cancel the remaining items.
        Raise UserError if the map cannot be submitted, if no machine can load the function, or if an item leaves files.
        If the daemon stops, the iterator warns, and waits up to three minutes for it to return.
        """
        from coterie.client.map_following import MapFollower
        from coterie.client.map_submission import submit_map

        submitted = submit_map(self.calls, function, (items, *more), keywords, requirements, source)
        if submitted is None:
            return iter(())
        return MapFollower(self.calls, submitted, returns_exceptions=return_exceptions).start()

    def register(
        self,
        name: str,
        what: "Workflow | WorkflowSpec | str | Path",
        inputs: Mapping[str, Any] | None = None,
        *,
        source: bool | str | Path = True,
        **schedule: Unpack[ScheduleOptions],
    ) -> Document:
        """Register a workflow to run on a schedule, replacing any registration with the same name.

        `register("nightly", etl.build("2026"), cron="0 3 * * *", timezone="Europe/Berlin")`

        `what`, `inputs` and `source` are the same as for `submit`. The schedule options are:

        - `cron`: one or more cron expressions (required).
        - `timezone`: the time zone of `cron`. The default is UTC.
        - `placement`: "run" (default) on one machine, or "job" with each step and item on any machine.
        - `runs_on`: the labels that a machine needs. By default, placement "run" uses this machine.
        - `python`: the interpreter. The default is the current one on this machine, and otherwise the daemon's.
        - `env`: environment variables for the steps. Pass secrets as {"DB_PASSWORD": "${{ secrets.DB_PASSWORD }}"}.
        - `missed`: which runs to catch up on after all machines were offline: "skip", "latest" (default) or "all".
        - `overlap`: what to do if the previous run is still in progress: "allow" (default), "skip" or "cancel".

        Return a coterie.registration/1 document. Raise InvalidWorkflow if the workflow is invalid, and UserError if an
        option is invalid or the workflow cannot run on other machines.
        """
        parsed_schedule = parse_schedule(schedule)
        prepared = prepare(what, None if isinstance(source, bool) else Path(source))
        return dict(
            register_scheduled(
                self.calls, name, prepared, inputs or {}, parsed_schedule, with_source=source is not False
            )
        )

    def execution(self, name: str) -> Execution:
        """Return an execution by ID, unique ID prefix, @last, @last-failed, or workflow ID (its latest execution).

        Raise RequestRejected if there is no match.
        """
        return Execution(self.calls, self.calls.execution(name))

    def executions(self, limit: int = EXECUTIONS_MAX, *, workflow: str | None = None) -> list[Execution]:
        """Return up to `limit` executions, newest first, optionally only those of `workflow`."""
        return [Execution(self.calls, document) for document in self.calls.executions(limit, workflow)]

    def run(self, name: str) -> Run:
        """Return a run on the coterie by ID or unique ID prefix. Raise RequestRejected if there is no match."""
        return Run(self.calls, self.calls.run(name))

    def deployments(self, repository: str) -> DeploymentsDocument:
        """Return the current and the recent deployments of each environment, given a repository's full name."""
        return self.calls.deployments(repository)

    def timings(self, repository: str) -> TimingsDocument:
        """Return the trends of queue time and run time of each workflow and job, given a repository's full name."""
        return self.calls.timings(repository)

    def rerun(
        self, run: str, *, failed: bool = False, job: str | None = None, secrets: Mapping[str, str] | None = None
    ) -> Run:
        """Rerun a finished run, given its ID or a unique prefix, and return the new run. See `Run.rerun`."""
        return self.run(run).rerun(failed=failed, job=job, secrets=secrets)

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
        """Submit a task for workers. The task is durable on return. `input` must be JSON-serializable.

        Only a worker that has all of `tags` receives the task. Lower `priority` values run first. A failed task is
        retried up to `retries` times.

        `care` is the execution guarantee. With "careful", the task starts 1.5 s later and very rarely runs twice. With
        "at-most-once", it fails if its worker is lost.

        `key` is an idempotency key: submitting it again returns the first task.
        """
        request = {"name": name, "input": input, "tags": list(tags), "priority": priority, "retries": retries}
        return WorkerTask(self.calls, self.calls.submit_task({**request, "care": care, "key": key}))

    def next_task(
        self, tags: Iterable[str] = (), *, wait: float | None = None, lease: float | None = None
    ) -> WorkerTask | None:
        """Wait for a task that a worker with `tags` can run, and claim it. Return None after `wait` seconds.

        This process holds the task until it exits, and the task is then reassigned. With `lease`, it holds the task for
        that many seconds after each `heartbeat()`. Finish the task with `complete()` or `fail()`.
        """
        return next_task(self.calls, tags, wait, lease)

    def task(self, name: str) -> WorkerTask:
        """Return a worker task by ID, unique ID prefix or key. Raise RequestRejected if there is no match."""
        return WorkerTask(self.calls, self.calls.task(name))

    def tasks(self, limit: int = TASKS_MAX) -> list[WorkerTask]:
        """Return up to `limit` worker tasks, newest first, without their inputs and outputs."""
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
