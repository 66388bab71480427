"""The routes for registered workflows, triggers and repositories."""

from dataclasses import fields

from coterie.api import bodies
from coterie.api.routing import DASHBOARD, READER, WRITER, Routes
from coterie.api.uploads import Uploads
from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers import views
from coterie.cluster.triggers.polling_views import (
    AppKeyHoldersView,
    AppKeyOperations,
    DiscoveryView,
    ForgeStatusProvider,
    ReasonsView,
)


def add_trigger_routes(routes: Routes, triggers: views.TriggerServices, uploads: Uploads) -> None:
    _add_registration_routes(routes, triggers.registry, triggers.manual, uploads)
    _add_repository_routes(routes, triggers.repositories)
    if triggers.forge_status is not None:
        _add_forge_routes(routes, triggers.forge_status)
    if triggers.app_keys is not None:
        _add_app_key_routes(routes, triggers.app_keys)


def _add_registration_routes(
    routes: Routes, registry: views.RegistrationService, manual: views.TriggerOperations, uploads: Uploads
) -> None:
    @routes.get("/v1/registrations", DASHBOARD, READER)
    async def registrations() -> views.RegistrationsView:
        """List the registered workflows, which start automatically."""
        return views.RegistrationsView(registry.list_registrations())

    @routes.get("/v1/registrations/inputs", DASHBOARD, READER)
    async def inputs(name: str) -> views.InputsView:
        """List the inputs that a registered workflow accepts when it is started manually."""
        return await registry.fetch_inputs(name)

    @routes.post("/v1/registrations", status=201)
    async def register(body: RegisterRequest) -> views.RegistrationView:
        """Register a workflow, replacing any with the same name. Responds once the registration is durable."""
        with uploads.consume(body.submit.source) as source:
            return await registry.register(body, source)

    @routes.post("/v1/registrations/remove", DASHBOARD)
    async def unregister(body: bodies.UnregisterBody) -> views.RegistrationsView:
        """Unregister a workflow, and list the remaining registrations."""
        await registry.unregister(body.name)
        return views.RegistrationsView(registry.list_registrations())

    @routes.post("/v1/triggers", DASHBOARD, WRITER, status=201)
    async def trigger(body: TriggerRequest) -> views.OutcomesView:
        """Send an event to one or all registered workflows, and start those whose triggers and filters match."""
        return views.OutcomesView(await manual.trigger(body))


def _add_repository_routes(routes: Routes, service: views.RepositoryOperations) -> None:
    def build_listing(registered: bool = False) -> views.RepositoriesView:
        listed = (view for view in service.list_repositories() if registered or view.mode != "registered")
        return views.RepositoriesView(tuple(listed), service.list_patterns())

    @routes.get("/v1/repositories", DASHBOARD)
    async def repositories(registered: bool = False) -> views.RepositoriesView:
        """List the repositories of the coterie, with their problems. `registered` adds those that are not polled."""
        return build_listing(registered)

    @routes.get("/v1/reasons", DASHBOARD, READER)
    async def reasons(repository: str = "", commit: str = "") -> ReasonsView:
        """List why workflows did not start for recent commits. Filter by a repository's full name or a SHA's prefix."""
        return service.list_reasons(repository, commit)

    @routes.post("/v1/repositories", status=201)
    async def watch(body: bodies.WatchBody) -> views.RepositoryView:
        """Start watching a git repository."""
        return await service.watch(body.directory, body.name, body.branches)

    @routes.post("/v1/repositories/remove")
    async def unwatch(body: bodies.UnwatchBody) -> views.RepositoriesView:
        """Stop watching a git repository, and list the remaining ones."""
        await service.unwatch(body.directory)
        return build_listing()

    @routes.post("/v1/repositories/add", status=201)
    async def add(body: bodies.AddRepositoryBody) -> views.RepositoryView:
        """Add a repository to the coterie, or give this machine access to one that has been added."""
        return await service.add(
            body.location,
            body.name,
            body.token,
            body.pull_request_target,
            body.default_permissions,
            body.workflows,
            body.comment_commands,
            body.reuse_results,
            body.shared,
            body.share_workflows,
            body.confirm_owner,
        )

    @routes.post("/v1/repositories/patterns", status=201)
    async def add_pattern(body: bodies.AddPatternBody) -> views.PatternView:
        """Add or update a pattern, and list the repositories that the client should then add. Only for admins."""
        options = views.AddOptions(**{field.name: getattr(body, field.name) for field in fields(views.AddOptions)})
        return await service.add_pattern(body.location, body.token, options, body.auto, body.shared, body.migration)

    @routes.post("/v1/repositories/delete")
    async def remove(body: bodies.RemoveRepositoryBody) -> views.RepositoriesView:
        """Remove a repository or a pattern from the coterie, and list the remaining ones."""
        await service.remove(body.repository, is_local=body.local)
        return build_listing()


def _add_app_key_routes(routes: Routes, app_keys: AppKeyOperations) -> None:
    @routes.post("/v1/github/app-key")
    async def give_app_key(body: bodies.AppKeyBody) -> AppKeyHoldersView:
        """Give this machine's GitHub App key to another, which uses it from its next start. Only for admins."""
        return await app_keys.give(body.member, is_given=not body.withdraw)


def _add_forge_routes(routes: Routes, forge_status: ForgeStatusProvider) -> None:
    @routes.get("/v1/github", DASHBOARD)
    async def github() -> DiscoveryView:
        """Report which machines poll GitHub, Gitea and Forgejo repositories, the next poll times, and any problems."""
        return forge_status.status()
