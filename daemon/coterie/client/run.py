"""A handle to a workflow run on the coterie, as returned by `Client().submit(..., placement="job")`."""

import json
import warnings
from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, Literal

from coterie.client.calls.client import Client
from coterie.client.calls.connection import iter_lines
from coterie.formats.documents import HistoryDocument, JobDocument, JobTestsDocument, RunDocument
from coterie.formats.lines import strip_control_characters
from coterie_protocols.errors import UserError
from coterie_protocols.names import DISPATCH_SUFFIX
from coterie_protocols.results import is_failed_job

if TYPE_CHECKING:
    from coterie.client.run_results import ItemResult, ResultReader
    from coterie.engine.model import WorkflowSpec

FINISHED_STATUSES: Final = frozenset({"success", "failure", "cancelled"})


class RunFailed(Exception):
    """A run failed or was cancelled. The `run` attribute is its `Run`."""

    def __init__(self, run: "Run") -> None:
        summary = "; ".join(f"{step}: {message}" for step, message in list(run.errors.items())[:5])
        super().__init__(f"{run.id} {run.status}: {summary or 'see its log'}")
        self.run = run


class Run:
    """A handle to a run. Its properties are cached; `refresh()` and `cancel()` update them.

    `document` is the daemon's coterie.run/1 document. `notes` lists the ways in which the run deviates from the
    workflow's definition. `spec` is None for a run of a GitHub Actions file.
    """

    def __init__(
        self,
        calls: Client,
        document: RunDocument,
        spec: "WorkflowSpec | None" = None,
        placement: Literal["run", "job"] = "job",
        notes: tuple[str, ...] = (),
        returned: Any = None,
    ) -> None:
        self._returned = returned
        self._calls = calls
        self._warned: set[str] = set()
        self._spec = spec
        self._placement: Literal["run", "job"] = placement
        self.document = document
        self.notes = notes

    def __repr__(self) -> str:
        name = self.document["workflow"] if self._spec is None else self._spec.id
        return f"<Run {self.id} of {name}: {self.status}>"

    @property
    def id(self) -> str:
        """The run ID, which is the same on every machine."""
        return self.document["run"]

    @property
    def status(self) -> str:
        """One of queued, running, success, failure or cancelled."""
        return self.document["status"]

    @property
    def done(self) -> bool:
        """Whether the run has succeeded, failed or been cancelled."""
        return self.status in FINISHED_STATUSES

    @property
    def provisional(self) -> bool:
        """Whether the run has finished, but a quorum of the voters has not confirmed its result yet."""
        return self.document.get("finality") == "provisional"

    @property
    def outputs(self) -> Mapping[str, Any]:
        """The workflow's outputs so far. For a GitHub Actions file, each job's outputs by job ID."""
        if self._spec is None:
            return {job["id"]: job["outputs"] for job in self._list_step_jobs() if job["outputs"]}
        from coterie.engine.distributed.document import collect_outputs

        return collect_outputs(self.results, self._spec, self._placement)

    @property
    def results(self) -> Mapping[str, Any]:
        """The results of completed steps, by step ID."""
        return {step: self._reader.read_result(outputs) for step, outputs in self._list_completed().items()}

    def result(self, step: str | None = None) -> Any:
        """Wait like `wait`, and return the workflow function's value. With `step`, return that step's result at once.

        The value of a `coterie: 1` file is its outputs. Results are JSON, except for files, arrays and tables.
        Raise UserError if the result is unavailable.
        """
        from coterie.client.run_results import ResultReader

        problems: list[str] = []
        reader = ResultReader(self._calls, self.id, problems.append) if self.document.get("maps") else self._reader
        if step is None:
            value = self.wait()._resolve_returned(reader)
        elif outputs := self.refresh()._list_completed().get(step):
            value = reader.read_result(outputs)
        else:
            raise UserError(f"no step {step!r} has completed in {self.id}", "for a map's items, use items()")
        if problems:
            problem = strip_control_characters(problems[0])
            raise UserError(f"cannot decode the result: {problem}", "`results` and `items()` have it in encoded form")
        return value

    def items(self, step: str) -> "list[ItemResult]":
        """Return all items of a map in the order of its input, even if the run failed. This needs placement "job".

        An item is "unfinished" until its result is committed. Raise UserError if the map has not started.
        """
        dispatchers = [job["id"] for job in self.document["jobs"] if job.get("is_dispatcher")]
        dispatcher = next((job for job in dispatchers if job.removesuffix(DISPATCH_SUFFIX) == step), None)
        return list(self._reader.read_items(step, dispatcher))

    def _resolve_returned(self, reader: "ResultReader") -> Any:
        from coterie.engine.distributed.payload import WORKFLOW_JOB_ID
        from coterie.engine.functions.values import to_json_or_document
        from coterie.engine.recording import resolve_handles

        completed = self._list_completed()
        read_returned = cache(reader.read_returned)
        is_one_job = [job["id"] for job in self.document["jobs"]] == [WORKFLOW_JOB_ID]

        def read(step: str) -> Any:
            if self._placement == "run" or (is_one_job and step not in completed):
                return read_returned().get(step)
            return reader.read_result(completed[step]) if step in completed else None

        if self._spec is not None and self._returned is None:
            return self.outputs or None
        if self._spec is not None:
            return resolve_handles(self._returned, lambda handle: read(handle.step))
        for job in self.document["jobs"]:
            if returns := job["outputs"].get("returns"):
                plain = json.dumps(to_json_or_document(json.loads(returns)))
                return json.loads(plain, object_hook=lambda item: read(item["$result"]) if "$result" in item else item)
        raise UserError("only the Run that `submit` returned has this workflow's value", 'name a step: result("total")')

    @cached_property
    def _reader(self) -> "ResultReader":
        from coterie.client.run_results import ResultReader

        return ResultReader(self._calls, self.id)

    def _list_step_jobs(self) -> list[JobDocument]:
        parts = {job for entry in self.document.get("maps", ()) for job in entry["parts"]}
        return [job for job in self.document["jobs"] if job["id"] not in parts]

    def _list_completed(self) -> dict[str, Mapping[str, str]]:
        jobs = self._list_step_jobs()
        return {job["id"]: job["outputs"] for job in jobs if job["outputs"].get("state") == "completed"}

    @property
    def errors(self) -> Mapping[str, str]:
        """The error messages of failed steps, by step ID."""
        jobs = self._list_step_jobs()
        return {
            job["id"]: str(job["outputs"].get("error") or job["reason"])
            for job in jobs
            if is_failed_job(job["status"], job["reason"])
        }

    @property
    def peers(self) -> Mapping[str, str]:
        """The machine that ran or is running each step, by step ID."""
        jobs = self._list_step_jobs()
        return {job["id"]: str(job["peer"]) for job in jobs if job["peer"]}

    def refresh(self) -> "Run":
        """Reload the run from the daemon and return self."""
        self.document = self._calls.run(self.id)
        return self

    def wait(self, timeout: float | None = None, *, final: bool = False) -> "Run":
        """Wait for the run to finish and return self. This does not poll. With `final`, wait while it is provisional.

        Raise RunFailed if it did not succeed, TimeoutError after `timeout` seconds, and StreamEnded if the daemon
        stops.
        """
        try:
            for event, document in self._calls.events(self.id, timeout):
                if event == "run":
                    self.document = document
                if self.done and not (final and self.provisional):
                    break
        except TimeoutError:
            raise TimeoutError(f"{self.id} is {self.status} after {timeout:g} s") from None
        self._warn()
        if self.status != "success":
            raise RunFailed(self)
        return self

    def _warn(self) -> None:
        """Pass on what the jobs of a Python workflow have found, such as a global with another value."""
        outputs = (job["outputs"] for job in self.document["jobs"] if "state" in job["outputs"])
        lines = {line for output in outputs for line in output.get("warnings", "").splitlines()}
        for line in sorted(lines - self._warned):
            self._warned.add(line)
            warnings.warn(strip_control_characters(line), stacklevel=3)

    def tests(self) -> Mapping[str, JobTestsDocument]:
        """Return the numbers of tests and the failed tests of the jobs that wrote JUnit reports, by job ID."""
        return {job["id"]: tests for job in self._calls.run_steps(self.id)["jobs"] if (tests := job.get("tests"))}

    def flaky_tests(self) -> list[HistoryDocument]:
        """Return the tests that are flaky and failed for this run's source tree, with their recent history."""
        return [test for test in self._calls.test_histories(self.id)["tests"] if test["is_flaky"]]

    def rerun(self, *, failed: bool = False, job: str | None = None, secrets: Mapping[str, str] | None = None) -> "Run":
        """Rerun this finished run and return the new run.

        With `failed`, only unsuccessful jobs and their dependents run. With `job`, only that job and its dependents
        run. `secrets` override the original run's secrets. Raise RequestRejected if the run cannot be rerun.
        """
        request = {"failed": failed, "job": job, "secrets": dict(secrets or {})}
        return Run(
            self._calls, self._calls.rerun(self.id, request), self._spec, self._placement, self.notes, self._returned
        )

    def cancel(self, reason: str = "") -> "Run":
        """Request cancellation of running and pending jobs, and return self without waiting."""
        self.document = self._calls.cancel(self.id, reason)
        return self

    def logs(self, step: str, *, attempt: int | None = None, follow: bool = False) -> Iterator[str]:
        """Yield a step's log lines from the machine that ran it. With `follow`, continue until the step ends."""
        parts = {job for entry in self.document.get("maps", ()) if entry["id"] == step for job in entry["parts"]}
        ended = [job["id"] for job in self.document["jobs"] if job["id"] in parts and job["log"]]
        earlier = (line for job in ended for line in self.logs(job))
        return chain(earlier, iter_lines(self._calls.log(self.id, step, attempt, follow)))
