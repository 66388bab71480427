"""An in-memory fake of registered workflows and watched repositories, for testing the trigger commands."""

from collections.abc import Container
from dataclasses import replace
from pathlib import Path

from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers.polling_views import (
    DiscoveryView,
    DueView,
    LimitView,
    LookedAfterView,
    OwnerView,
    ReasonsView,
    WebhookView,
)
from coterie.cluster.triggers.views import (
    InputsView,
    InputView,
    OutcomeView,
    PatternView,
    RegistrationView,
    RepositoryView,
    ScheduleView,
    WaitingRepositoryView,
)
from coterie.features.migration.views import (
    ComparisonView,
    MigratedWorkflowView,
    MigrationView,
    MissingSecretView,
    RequiredCheckView,
)
from coterie_protocols.errors import NotFound

NIGHTLY = RegistrationView(
    name="nightly",
    events=("schedule", "push"),
    schedules=(ScheduleView("0 5 * * *", "Europe/Berlin", "2099-11-21T04:00:00.000Z"),),
    missed="latest",
    overlap="allow",
    registered_by="12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN",
    registered_at="2026-11-21T12:00:00.000Z",
    last_run=None,
    last_status=None,
    last_at=None,
)
MIGRATION = MigrationView(
    repository="github.com/acme/app",
    workflows=(MigratedWorkflowView("win.yml", "Windows", "off", "active", ("no machine has the label windows",)),),
    secrets=(MissingSecretView("KEY", "production"),),
    checks=(RequiredCheckView("Unit tests", "main", ("ci.yml",), True),),
    comparisons=(ComparisonView("a" * 26, "ci.yml", "push", "b" * 40, "success", 30.0, 1, "success", 90.0),),
    chosen=("ci.yml",),
    changes=("disable ci.yml",),
    notes=("imported the variable REGION",),
)
DISCOVERY = DiscoveryView(
    interval_s=60.0,
    allow=("github.com/acme/*",),
    owners=(
        OwnerView(
            owner="github.com/acme",
            member=NIGHTLY.registered_by,
            is_here=True,
            repositories=2,
            looked_at="2026-11-21T12:00:00.000Z",
            next_at="2099-11-21T04:00:00.000Z",
            problem="",
            limits=(LimitView("core", 5000, 4990, "2099-11-21T04:00:00.000Z"),),
        ),
    ),
    repositories=(
        LookedAfterView(
            "github.com/acme/app",
            "main",
            "2026-11-21T12:00:00.000Z",
            "",
            (DueView(".github/workflows/nightly.yml", "0 5 * * *", "UTC", "2099-11-21T05:00:00.000Z"),),
        ),
    ),
    webhook=WebhookView("127.0.0.1:8099", 3, 1, "2026-11-21T12:00:00.000Z", ""),
)
APP = RepositoryView("/srv/app", "acme/app", ("main",), "main", 3, "2026-11-21T12:00:00.000Z", "")
WAITING = WaitingRepositoryView("github.com/acme/new", "it is new", "coterie repository add github.com/acme/new")
PATTERN = PatternView("github.com/acme/*", False, False, "office", (), (WAITING,))


class FakeTriggers:
    """Stores registrations and watched repositories, and records requests."""

    def __init__(self) -> None:
        self.registrations = {"nightly": NIGHTLY}
        self.directories = {"/srv/app": APP}
        self.requests: list[RegisterRequest] = []
        self.events: list[TriggerRequest] = []
        self.added: list[tuple[str, str, bool | None]] = []
        self.discovery = DISCOVERY
        self.patterns: tuple[PatternView, ...] = ()

    def status(self) -> DiscoveryView:
        return self.discovery

    def list_registrations(self) -> tuple[RegistrationView, ...]:
        return tuple(self.registrations[name] for name in sorted(self.registrations))

    async def register(self, request: RegisterRequest, source: Path | None = None) -> RegistrationView:
        self.requests.append(request)
        view = replace(NIGHTLY, name=request.name or "own", missed=request.missed, overlap=request.overlap)
        self.registrations[view.name] = view
        return view

    async def unregister(self, name: str) -> None:
        self._require_registered(name)
        del self.registrations[name]

    def _require_registered(self, name: str) -> None:
        if name not in self.registrations:
            raise NotFound(f"no workflow {name!r} is registered", "see: coterie workflow registered")

    async def fetch_inputs(self, name: str) -> InputsView:
        self._require_registered(name)
        return InputsView(name, (InputView("level", "number", False, "3", (), "how much"),))

    async def trigger(self, request: TriggerRequest) -> tuple[OutcomeView, ...]:
        self.events.append(request)
        return OutcomeView("nightly", "abcdefghijklmnop", "it listens to push"), OutcomeView(
            "other", None, "it is deaf"
        )

    def list_repositories(self) -> tuple[RepositoryView, ...]:
        return tuple(self.directories.values())

    def list_reasons(self, name: str, commit: str, ids: Container[str] | None = None) -> ReasonsView:
        return ReasonsView(())

    async def watch(self, directory: str, name: str, branches: tuple[str, ...]) -> RepositoryView:
        name = name or Path(directory).name
        view = self.directories[directory] = replace(APP, directory=directory, repository=name, branches=branches)
        return view

    async def add(
        self,
        location: str,
        name: str,
        token: str,
        pull_request_target: bool | None,
        default_permissions: str | None = None,
        files: tuple[str, ...] = (),
        comment_commands: bool | None = None,
        reuse_results: bool | None = None,
        is_shared: bool = False,
        share_workflows: bool | None = None,
        confirms_owner: bool = False,
    ) -> RepositoryView:
        self.added.append((location, token, pull_request_target))
        name = name or Path(location).name
        view = self.directories[location] = replace(APP, directory=location, repository=name, branches=(), mode="added")
        self.comment_commands = comment_commands
        return view

    async def add_pattern(
        self, text: str, token: str, options: object, is_automatic: bool | None, is_shared: bool, is_migration: bool
    ) -> PatternView:
        return PATTERN

    def list_patterns(self) -> tuple[PatternView, ...]:
        return self.patterns

    async def remove(self, name: str, *, is_local: bool) -> None:
        locations = [location for location, view in self.directories.items() if name in (location, view.repository)]
        await self.unwatch(locations[0] if locations else name)

    async def unwatch(self, directory: str) -> None:
        if self.directories.pop(directory, None) is None:
            raise NotFound(f"{directory} is not watched", "see: coterie repository list")

    async def migrate(self, *_: object, **_options: object) -> MigrationView:
        return MIGRATION
