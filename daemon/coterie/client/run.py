"""One workflow that the coterie carries out, as a handle: `Client().submit(..., placement="job")`."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, Literal

from coterie.client.calls.client import Client
from coterie.client.calls.connection import lines_of
from coterie.formats.documents import RunDocument

if TYPE_CHECKING:
    from coterie.engine.model import WorkflowSpec

ENDED: Final = frozenset({"success", "failure", "cancelled"})


class RunFailed(Exception):
    """A run did not succeed; `run` has the rest."""

    def __init__(self, run: "Run") -> None:
        told = "; ".join(f"{step}: {message}" for step, message in list(run.errors.items())[:5])
        super().__init__(f"{run.id} {run.status}: {told or 'see its log'}")
        self.run = run


class Run:
    """A run as last read from the daemon; `refresh()` and commands read it again.

    `document` is coterie.run/1 as the daemon sent it. `notes` tell what is done differently than the workflow asks.
    Without `spec` it is a run of a GitHub Actions file.
    """

    def __init__(
        self,
        calls: Client,
        document: RunDocument,
        spec: "WorkflowSpec | None" = None,
        placement: Literal["run", "job"] = "job",
        notes: tuple[str, ...] = (),
    ) -> None:
        self._calls = calls
        self._spec = spec
        self._placement: Literal["run", "job"] = placement
        self.document = document
        self.notes = notes

    def __repr__(self) -> str:
        name = self.document["workflow"] if self._spec is None else self._spec.id
        return f"<Run {self.id} of {name}: {self.status}>"

    @property
    def id(self) -> str:
        """Its id, the same on every peer."""
        return self.document["run"]

    @property
    def status(self) -> str:
        """queued, running, success, failure or cancelled."""
        return self.document["status"]

    @property
    def done(self) -> bool:
        """Has it ended?"""
        return self.status in ENDED

    @property
    def outputs(self) -> Mapping[str, Any]:
        """The outputs of the workflow so far; of a GitHub Actions file the outputs of each job, by id."""
        if self._spec is None:
            return {job["id"]: job["outputs"] for job in self.document["jobs"] if job["outputs"]}
        from coterie.engine.spread.document import outputs_of

        return outputs_of(self.document, self._spec, self._placement)

    @property
    def results(self) -> Mapping[str, Any]:
        """The results of its completed steps, by id."""
        from coterie.engine.spread.document import results_of

        return results_of(self.document)

    @property
    def errors(self) -> Mapping[str, str]:
        """The errors of its failed steps, by id."""
        jobs = self.document["jobs"]
        return {
            job["id"]: str(job["outputs"].get("error") or job["reason"]) for job in jobs if job["status"] == "failure"
        }

    @property
    def peers(self) -> Mapping[str, str]:
        """The peer that ran or runs each step, by id."""
        jobs = self.document["jobs"]
        return {job["id"]: str(job["peer"]) for job in jobs if job["peer"]}

    def refresh(self) -> "Run":
        """Asks the daemon again, and returns itself."""
        self.document = self._calls.run(self.id)
        return self

    def wait(self, timeout: float | None = None) -> "Run":
        """Waits for its end, without polling, and returns itself. `timeout` is in seconds.

        Raises RunFailed where it did not succeed, TimeoutError, and StreamEnded when the daemon goes away.
        """
        try:
            for event, document in self._calls.events(self.id, timeout):
                if event == "run":
                    self.document = document
                if self.done:
                    break
        except TimeoutError:
            raise TimeoutError(f"{self.id} is {self.status} after {timeout:g} s") from None
        if self.status != "success":
            raise RunFailed(self)
        return self

    def rerun(self, *, failed: bool = False, job: str | None = None, secrets: Mapping[str, str] | None = None) -> "Run":
        """Runs it again once it has ended, and returns the new run.

        With `failed` only what did not succeed runs, with `job` only that, each with what depends on it. `secrets` come
        before those that it had. Raises Refused.
        """
        request = {"failed": failed, "job": job, "secrets": dict(secrets or {})}
        return Run(self._calls, self._calls.rerun(self.id, request), self._spec, self._placement, self.notes)

    def cancel(self, reason: str = "") -> "Run":
        """Asks that nothing more of it be started, and what runs be stopped."""
        self.document = self._calls.cancel(self.id, reason)
        return self

    def logs(self, step: str, *, attempt: int | None = None, follow: bool = False) -> Iterator[str]:
        """The lines that a step put out, on whichever peer; with `follow` until it ends."""
        return lines_of(self._calls.log(self.id, step, attempt, follow))
