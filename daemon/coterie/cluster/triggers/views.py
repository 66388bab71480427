"""API views and service protocols for registered workflows and repositories."""

from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, Protocol

from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers.polling_views import AppKeyOperations, ForgeStatusProvider, ReasonsView
from coterie_protocols.clock.ops import MissedRunPolicy, OverlapPolicy


@dataclass(frozen=True, slots=True)
class ScheduleView:
    """A workflow schedule. `next_at` is an RFC 3339 UTC time, or null if the schedule never fires."""

    cron: str
    timezone: str
    next_at: str | None


@dataclass(frozen=True, slots=True)
class RegistrationView:
    """A registered workflow. `last_run`, `last_status` and `last_at` describe its most recent run."""

    name: str
    events: tuple[str, ...]
    schedules: tuple[ScheduleView, ...]
    missed: MissedRunPolicy
    overlap: OverlapPolicy
    registered_by: str
    registered_at: str
    last_run: str | None
    last_status: str | None
    last_at: str | None
    last_conclusion: str | None = None
    title: str = ""
    """The workflow's own `name`, if it has one and this machine has the file."""
    schema: Literal["coterie.registration/1"] = "coterie.registration/1"


@dataclass(frozen=True, slots=True)
class RegistrationsView:
    """All registered workflows, ordered by name."""

    registrations: tuple[RegistrationView, ...]
    schema: Literal["coterie.registrations/1"] = "coterie.registrations/1"


@dataclass(frozen=True, slots=True)
class InputView:
    """A `workflow_dispatch` input. `default` is its default value as a string, or null if it has none."""

    name: str
    type: Literal["string", "boolean", "choice", "number", "environment"]
    required: bool
    default: str | None
    options: tuple[str, ...]
    description: str


@dataclass(frozen=True, slots=True)
class InputsView:
    """The inputs that a registered workflow accepts when it is started manually."""

    workflow: str
    inputs: tuple[InputView, ...]
    schema: Literal["coterie.workflow-inputs/1"] = "coterie.workflow-inputs/1"


@dataclass(frozen=True, slots=True)
class OutcomeErrorView:
    """The error that kept a workflow from starting. The fields are those of a problem document."""

    code: str
    exit_code: int
    hint: str


@dataclass(frozen=True, slots=True)
class OutcomeView:
    """The result of an event for one workflow: the run that was started, or the reason why none was.

    `error` is None if the workflow started, or if the event does not match its triggers and filters.
    """

    workflow: str
    run: str | None
    reason: str
    error: OutcomeErrorView | None = None


@dataclass(frozen=True, slots=True)
class OutcomesView:
    """The results of an event for all registered workflows."""

    outcomes: tuple[OutcomeView, ...]
    schema: Literal["coterie.trigger/1"] = "coterie.trigger/1"


@dataclass(frozen=True, slots=True)
class RepositoryView:
    """A repository that was added, watched, discovered or registered on any member.

    `directory` is empty unless it is one.

    `looked_at` is the time of this machine's last poll, unless another member polls now. Runs for its pushes can read
    the secrets and variables for all repositories, and those whose `repository` is in `bound_names`. `polled_by` names
    the member that polls it now, and `pollers` the members with access to an added repository. `problem` is the first
    of `problems`. `unserved_events` are the triggers in its default branch's workflows that never start a run.
    """

    directory: str
    repository: str
    branches: tuple[str, ...]
    default_branch: str
    refs: int
    looked_at: str | None
    problem: str
    bound_names: tuple[str, ...] = ()
    id: str = ""
    mode: str = "watched"
    host_type: str = "directory"
    url: str = ""
    state: str = "active"
    polled_by: str = ""
    pollers: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    unserved_events: tuple[str, ...] = ()
    pull_requests: tuple[int, ...] = ()
    """The numbers of the open pull requests."""
    default_permissions: str = "read"
    """The access of the token of a job without `permissions`: `read` or `write`."""
    reuses_results: bool = False
    shares_workflows: bool = False
    """Whether the private repositories of its owner may use its workflows and actions."""
    is_public: bool = False
    """Whether the forge shows it to everyone, so that anyone can open a pull request from a fork."""
    warnings: tuple[str, ...] = ()
    """What needs attention on the forge: workflows that run twice, checks that never arrive, and expiring tokens."""
    runs_all_workflows: bool = True
    """False if only chosen or migrated workflows run."""
    comment_commands: bool = False
    """Whether comments on its pull requests can be commands."""
    is_shared: bool = False
    """Whether all servers have access to it."""
    notes: tuple[str, ...] = ()
    """In the response to a request that shares it, what was shared."""
    schema: Literal["coterie.repository/1"] = "coterie.repository/1"


@dataclass(frozen=True, slots=True)
class AddOptions:
    """The options of `coterie repository add` that a pattern passes on to its repositories. None means not given."""

    pull_request_target: bool | None = None
    default_permissions: Literal["read", "write"] | None = None
    comment_commands: bool | None = None
    reuse_results: bool | None = None
    share_workflows: bool | None = None
    workflows: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class WaitingRepositoryView:
    """A repository that matches a pattern, why it has not been added, and the command with which an admin adds it."""

    repository: str
    reason: str
    command: str


@dataclass(frozen=True, slots=True)
class PatternView:
    """A pattern of repositories. If it `is_automatic`, new private ones that are not forks or mirrors do not wait.

    Only the response to a request that adds it has the last four fields. `selected` has the URL of each repository
    that the client should now add, by name. `removed` are those that stay removed, and `notes` say what was shared.
    """

    pattern: str
    is_automatic: bool
    is_shared: bool
    polled_by: str
    problems: tuple[str, ...]
    waiting: tuple[WaitingRepositoryView, ...]
    selected: Mapping[str, str] = field(default_factory=dict[str, str])
    removed: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    owner_secrets: tuple[str, ...] = ()
    """For a migration, the secrets that the forge gives to all of the owner's private repositories."""
    schema: Literal["coterie.repository-pattern/1"] = "coterie.repository-pattern/1"


@dataclass(frozen=True, slots=True)
class RepositoriesView:
    """The repositories of the coterie, and its patterns."""

    repositories: tuple[RepositoryView, ...]
    patterns: tuple[PatternView, ...] = ()
    schema: Literal["coterie.repositories/1"] = "coterie.repositories/1"


class RegistrationService(Protocol):
    """The service behind the routes for registered workflows. Errors are UserErrors."""

    def list_registrations(self) -> tuple[RegistrationView, ...]:
        """Return all registered workflows, ordered by name."""
        ...

    async def register(self, request: RegisterRequest, source: Path | None = None) -> RegistrationView:
        """Register a workflow, replacing any with the same name, and return once the registration is durable."""
        ...

    async def unregister(self, name: str) -> None:
        """Unregister a workflow. Raise NotFound if it is not registered."""
        ...

    async def fetch_inputs(self, name: str) -> InputsView:
        """Return the inputs of a registered workflow. Raise NotFound if it is not registered."""
        ...


class TriggerOperations(Protocol):
    """The service behind the route for manual triggers. Errors are UserErrors."""

    async def trigger(self, request: TriggerRequest) -> tuple[OutcomeView, ...]:
        """Start every registered workflow whose triggers and filters match the event."""
        ...


class RepositoryOperations(Protocol):
    """The service behind the routes for repositories. Errors are UserErrors."""

    def list_repositories(self) -> tuple[RepositoryView, ...]:
        """Return all repositories, with this machine's watched directories first."""
        ...

    async def add(
        self,
        location: str,
        name: str,
        token: str,
        pull_request_target: bool | None,
        default_permissions: Literal["read", "write"] | None = None,
        files: tuple[str, ...] = (),
        comment_commands: bool | None = None,
        reuse_results: bool | None = None,
        is_shared: bool = False,
        share_workflows: bool | None = None,
        confirms_owner: bool = False,
    ) -> RepositoryView:
        """Add the repository at a URL or an absolute path, or give this machine access to it.

        If there are `files`, only those workflows run. With `is_shared`, all servers get its credentials.
        """
        ...

    async def add_pattern(
        self, text: str, token: str, options: AddOptions, is_automatic: bool | None, is_shared: bool, is_migration: bool
    ) -> PatternView:
        """Add or update a pattern, without adding its repositories."""
        ...

    def list_reasons(self, name: str, commit: str, ids: Container[str] | None = None) -> ReasonsView:
        """Return why workflows did not start, optionally only for a full name, a commit's prefix or some `ids`."""
        ...

    def list_patterns(self) -> tuple[PatternView, ...]:
        """Return all patterns, ordered by name."""
        ...

    async def remove(self, name: str, *, is_local: bool) -> None:
        """Remove a repository from the coterie, or only this machine's access. Raise NotFound if it is unknown."""
        ...

    async def watch(self, directory: str, name: str, branches: tuple[str, ...]) -> RepositoryView:
        """Start watching a git repository. Raise UserError if `directory` is not one."""
        ...

    async def unwatch(self, directory: str) -> None:
        """Stop watching a git repository. Raise NotFound if it is not being watched."""
        ...


@dataclass(frozen=True, slots=True)
class TriggerServices:
    """The services that start workflows automatically."""

    registry: RegistrationService
    manual: TriggerOperations
    repositories: RepositoryOperations
    forge_status: ForgeStatusProvider | None = None
    app_keys: AppKeyOperations | None = None
    find_outages: Callable[[], Mapping[str, str]] = dict
    """Returns, by name, why no member can poll or report an added repository."""
