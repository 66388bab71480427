"""The service behind the control socket, as its routes see it."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from typing import Literal, Protocol

from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.views import (
    ArtifactView,
    ClockView,
    EnvironmentView,
    FormerMemberView,
    InviteView,
    IsolationView,
    JobStepsView,
    MemberView,
    RunView,
    SharedInvitationView,
    StatusView,
    ValueView,
    VerifyView,
)
from coterie.retention.views import KeptRunView


class Values(Protocol):
    """The secrets, or the variables, that are kept here. Names ignore case."""

    def list(self) -> tuple[ValueView, ...]:
        """Lists the values."""
        ...

    def set(self, name: str, environment: str, value: str, repository: str = "") -> ValueView:
        """Adds or replaces one, durably. Raises BadValue, which does not tell the value."""
        ...

    def remove(self, name: str, environment: str, repository: str = "") -> None:
        """Forgets one. Raises NotFound."""
        ...


class Environments(Protocol):
    """The rules of deployment environments that are kept here. Names ignore case."""

    def list(self) -> tuple[EnvironmentView, ...]:
        """All environments that have rules."""
        ...

    def set(self, wanted: EnvironmentView) -> EnvironmentView:
        """Replaces the rules of one, durably; approvers may be given by their names. Raises UserError."""
        ...

    def remove(self, name: str, repository: str = "") -> None:
        """Forgets the rules of one. Raises NotFound."""
        ...


class Daemon(Protocol):
    """The service behind the control socket. Ids may be unique prefixes; errors are UserErrors."""

    @property
    def isolation(self) -> IsolationView | None:
        """The isolation of jobs on this machine."""
        ...

    def status(self) -> StatusView:
        """The state of this daemon."""
        ...

    def members(self) -> tuple[MemberView, ...]:
        """The coterie, self first."""
        ...

    def shared_invitations(self) -> tuple[SharedInvitationView, ...]:
        """The invitations that let in more machines than they were meant for."""
        ...

    def former_members(self) -> tuple[FormerMemberView, ...]:
        """The machines that were removed or left, the last one first."""
        ...

    def clock(self) -> ClockView:
        """Heads, frontier, digest."""
        ...

    def runs(self, limit: int) -> tuple[RunView, ...]:
        """The newest runs first."""
        ...

    def run(self, prefix: str) -> RunView:
        """Describes a run. Raises NotFound."""
        ...

    async def steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """The outcomes of ended jobs' steps, from the peers that have them. Raises NotFound."""
        ...

    def artifacts(self, prefix: str) -> tuple[ArtifactView, ...]:
        """The artifacts of a run so far. Raises NotFound."""
        ...

    def artifact(self, prefix: str, name: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Reads an artifact, from whichever peer has it. Raises NotFound, TryLater."""
        ...

    async def submit(self, request: SubmitRequest, source: Path | None = None) -> RunView:
        """Plans, stores and announces a run; returns once it is durable. Raises InvalidWorkflow, NotAllowed."""
        ...

    async def rerun(self, prefix: str, request: RerunRequest) -> RunView:
        """Submits a run again that has ended; returns the new one. Raises UserError."""
        ...

    async def cancel(self, prefix: str, reason: str) -> RunView:
        """Records that the run is to be stopped; one that has ended stays as it is. Raises NotFound, NotAllowed."""
        ...

    async def keep(self, prefix: str, keep: bool) -> KeptRunView:
        """Has all members keep what they have of a run, or no longer. Raises NotFound, NotAllowed."""
        ...

    async def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunView:
        """Lets jobs go on that wait for an approval by this peer, or fails them. Raises UserError."""
        ...

    def invite(self, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float) -> InviteView:
        """A token for newcomers. Raises NotAllowed where this peer is no admin."""
        ...

    async def verify(self) -> VerifyView:
        """Checks every stored event again and compares digests."""
        ...

    def kept(self, kind: Literal["secrets", "variables"]) -> Values:
        """The values that the user keeps here for runs."""
        ...

    @property
    def environments(self) -> Environments:
        """The rules of the environments that the user keeps here."""
        ...

    def metrics(self) -> bytes:
        """The metrics of this daemon, in the text format of Prometheus."""
        ...

    def changes(self) -> AbstractContextManager[AsyncIterator[str | None]]:
        """Run ids as they change, None for anything else; a slow reader misses repetitions, never the last word."""
        ...

    def logs(
        self, prefix: str, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """A job's output from whichever peer has it; `attempt` None is the one that counts. Raises NotFound."""
        ...

    def stop(self) -> None:
        """Begins a clean exit."""
        ...
