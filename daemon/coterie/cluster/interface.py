"""The protocols through which the API routes use the daemon."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from typing import Literal, Protocol

from coterie.cluster.diagnosis.internals import ClockLogView, RankingView
from coterie.cluster.job_view_cache import JobViewCache
from coterie.cluster.members.views import FormerMemberView, InviteView, MemberView, SharedInvitationView
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.retention.views import FreedRunView, KeptRunView
from coterie.cluster.secrets.views import EnvironmentView, ValueView
from coterie.cluster.status_views import ClockView, IsolationView, StatusView, VerifyView
from coterie.cluster.views import ArtifactView, CopiesView, JobStepsView, MapView, RunView
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.scheduling.runs.run import Run


class Values(Protocol):
    """The secrets or the variables that are stored on this machine. Names are case-insensitive."""

    def list(self) -> tuple[ValueView, ...]:
        """Return all entries. The values of secrets are omitted."""
        ...

    def set(self, name: str, environment: str, value: str, repository: str = "", public: bool = False) -> ValueView:
        """Durably add or replace an entry. May raise BadValue, whose message never includes the value."""
        ...

    def remove(self, name: str, environment: str, repository: str = "") -> None:
        """Delete an entry. Raise NotFound if it does not exist."""
        ...


class Environments(Protocol):
    """The environment protection rules that are stored on this machine. Names are case-insensitive."""

    def list(self) -> tuple[EnvironmentView, ...]:
        """Return all environments that have rules."""
        ...

    def set(self, environment: EnvironmentView) -> EnvironmentView:
        """Durably replace the rules of an environment. Approvers may be given by name. May raise UserError."""
        ...

    def remove(self, name: str, repository: str = "") -> None:
        """Delete the rules of an environment. Raise NotFound if it has none."""
        ...


MapSummary = Callable[[RunView], Iterable[MapView]]
ArtifactSource = Callable[[Run, Callable[[str], bool]], Awaitable[list[Artifact]]]
"""Returns the artifacts of a run that no event lists.

It omits those that are built on demand, unless the function accepts the name of their first part.
"""


class RunViews(Protocol):
    """The part of the daemon that features may read. Runs are identified by ID or unique ID prefix."""

    def list_runs(self, limit: int) -> tuple[RunView, ...]:
        """Return up to `limit` runs, newest first."""
        ...

    def run(self, prefix: str) -> RunView:
        """Return a run. May raise NotFound."""
        ...

    async def fetch_steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """Fetch the step results of finished jobs from the peers that have them. May raise NotFound."""
        ...

    def open_artifact(self, prefix: str, name: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream an artifact, fetching it from another peer if necessary. May raise NotFound or TryLater."""
        ...

    def render_metrics(self) -> bytes:
        """Return the daemon's metrics in the Prometheus text format."""
        ...

    def watch_changes(self) -> AbstractContextManager[AsyncIterator[str | None]]:
        """Watch for changes. The iterator yields the ID of a changed run, or None for any other change.

        Repeated changes are coalesced for a slow reader, but the latest change is never lost.
        """
        ...

    def open_log(
        self, prefix: str, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a job's log from any peer that has it. May raise NotFound.

        If `attempt` is None, use the effective attempt, which is the one that determines the job's result.
        """
        ...


class Daemon(RunViews, Protocol):
    """The core service behind the API. Errors are UserErrors."""

    @property
    def isolation(self) -> IsolationView | None:
        """The isolation level of jobs on this machine."""
        ...

    def follow_run(self, run: str, cache: JobViewCache) -> RunView:
        """Like `run`, for a watcher that asks after each change."""
        ...

    def get_status(self) -> StatusView:
        """Return a summary of the daemon's state."""
        ...

    def list_members(self) -> tuple[MemberView, ...]:
        """Return the members, starting with this peer."""
        ...

    def list_overused_invitations(self) -> tuple[SharedInvitationView, ...]:
        """Return the invitations that admitted more machines than they allow."""
        ...

    def list_former_members(self) -> tuple[FormerMemberView, ...]:
        """Return the machines that left or were removed, most recent first."""
        ...

    def get_clock(self) -> ClockView:
        """Return the heads, frontier and digest of this peer's clock."""
        ...

    def get_clock_log(self, limit: int) -> ClockLogView: ...

    def get_ranking(self, prefix: str, job: str) -> RankingView:
        """Return the distances between a job and the machines. May raise NotFound."""
        ...

    async def wait_for_copy(self, prefix: str) -> CopiesView:
        """Wait briefly for another member to store a run's plan and source tree. May raise NotFound."""
        ...

    async def list_artifacts(self, prefix: str, *, builds: bool = True) -> tuple[ArtifactView, ...]:
        """Return the artifacts that a run has produced so far, and if it `builds`, those on demand. Raise UserError."""
        ...

    async def submit(self, request: SubmitRequest, source: Path | None = None) -> RunView:
        """Plan, store and announce a run, and return once it is durable. May raise InvalidWorkflow or NotAllowed."""
        ...

    async def rerun(self, prefix: str, request: RerunRequest) -> RunView:
        """Resubmit a finished run, and return the new run. May raise UserError."""
        ...

    async def cancel(self, prefix: str, reason: str) -> RunView:
        """Record the cancellation of a run, unless it has finished. May raise NotFound or NotAllowed."""
        ...

    async def free_run(self, prefix: str) -> FreedRunView:
        """Make all members delete the files of a finished run. May raise UserError."""
        ...

    async def set_pinned(self, prefix: str, keep: bool) -> KeptRunView:
        """Pin or unpin a run. All members retain the data of pinned runs. May raise NotFound or NotAllowed."""
        ...

    async def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunView:
        """Approve or reject the jobs that are waiting for this peer's approval. May raise UserError."""
        ...

    def invite(
        self, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float, *, contact: str = ""
    ) -> InviteView:
        """Create an invitation. Raise NotAllowed if this peer is not an admin."""
        ...

    async def verify(self) -> VerifyView:
        """Verify every stored event and compare the state digests."""
        ...

    def get_value_store(self, kind: Literal["secrets", "variables"]) -> Values:
        """Return this machine's store of secrets or variables."""
        ...

    @property
    def environments(self) -> Environments:
        """The environment protection rules that are stored on this machine."""
        ...

    def stop(self) -> None:
        """Start a graceful shutdown."""
        ...
