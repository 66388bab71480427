"""Views of registered workflows and watched repositories on the control socket."""

from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers.polling_views import Discovering
from coterie_protocols.clock.ops import Missed, Overlap


@dataclass(frozen=True, slots=True)
class ScheduleView:
    """A schedule of a workflow; `next_at` is RFC 3339 UTC, None where it never comes round."""

    cron: str
    timezone: str
    next_at: str | None


@dataclass(frozen=True, slots=True)
class RegistrationView:
    """A registered workflow. `last_run` is the newest run that it was started for, with its status and its time."""

    name: str
    events: tuple[str, ...]
    schedules: tuple[ScheduleView, ...]
    missed: Missed
    overlap: Overlap
    registered_by: str
    registered_at: str
    last_run: str | None
    last_status: str | None
    last_at: str | None
    schema: Literal["coterie.registration/1"] = "coterie.registration/1"


@dataclass(frozen=True, slots=True)
class RegistrationsView:
    """All registered workflows by name."""

    registrations: tuple[RegistrationView, ...]
    schema: Literal["coterie.registrations/1"] = "coterie.registrations/1"


@dataclass(frozen=True, slots=True)
class InputView:
    """An input of `workflow_dispatch`. `default` is the text that it has where nothing is given, None without one."""

    name: str
    type: Literal["string", "boolean", "choice", "number", "environment"]
    required: bool
    default: str | None
    options: tuple[str, ...]
    description: str


@dataclass(frozen=True, slots=True)
class InputsView:
    """The inputs that a registered workflow takes when somebody starts it by hand."""

    workflow: str
    inputs: tuple[InputView, ...]
    schema: Literal["coterie.workflow-inputs/1"] = "coterie.workflow-inputs/1"


@dataclass(frozen=True, slots=True)
class OutcomeView:
    """The effect of an event on one workflow: a run, or why there is none."""

    workflow: str
    run: str | None
    reason: str


@dataclass(frozen=True, slots=True)
class OutcomesView:
    """The effect of an event on all registered workflows."""

    outcomes: tuple[OutcomeView, ...]
    schema: Literal["coterie.trigger/1"] = "coterie.trigger/1"


@dataclass(frozen=True, slots=True)
class RepositoryView:
    """A git directory that this daemon watches. `problem` is what git says where it cannot be read.

    Its pushes read the secrets and variables whose `repository` is among `bound_names`, and those of all repositories.
    """

    directory: str
    repository: str
    branches: tuple[str, ...]
    default_branch: str
    refs: int
    looked_at: str | None
    problem: str
    bound_names: tuple[str, ...] = ()
    schema: Literal["coterie.repository/1"] = "coterie.repository/1"


@dataclass(frozen=True, slots=True)
class RepositoriesView:
    """The git directories that are watched."""

    repositories: tuple[RepositoryView, ...]
    schema: Literal["coterie.repositories/1"] = "coterie.repositories/1"


class Registering(Protocol):
    """The service behind the routes for registered workflows; errors are UserErrors."""

    def registered(self) -> tuple[RegistrationView, ...]:
        """All registered workflows by name."""
        ...

    async def register(self, request: RegisterRequest, source: Path | None = None) -> RegistrationView:
        """Registers a workflow, in the place of an earlier one of that name; returns once it is durable."""
        ...

    async def unregister(self, name: str) -> None:
        """Takes a registered workflow off. Raises NotFound."""
        ...

    async def inputs(self, name: str) -> InputsView:
        """The inputs of a registered workflow. Raises NotFound."""
        ...

    async def trigger(self, request: TriggerRequest) -> tuple[OutcomeView, ...]:
        """Starts every registered workflow that listens to an event and lets it through."""
        ...


class Watching(Protocol):
    """The service behind the routes for watched repositories; errors are UserErrors."""

    def watched(self) -> tuple[RepositoryView, ...]:
        """The git directories that are watched."""
        ...

    async def watch(self, directory: str, name: str, branches: tuple[str, ...]) -> RepositoryView:
        """Watches a git directory from now on. Raises UserError where there is none."""
        ...

    async def unwatch(self, directory: str) -> None:
        """Watches it no longer. Raises NotFound."""
        ...


@dataclass(frozen=True, slots=True)
class Triggers:
    """The services that start workflows without a user."""

    registering: Registering
    watching: Watching
    discovering: Discovering | None = None
