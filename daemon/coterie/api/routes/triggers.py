"""The routes for registered workflows, triggers and repositories."""

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.responses import build_json_response, describe_response
from coterie.api.uploads import Uploads
from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers import views
from coterie.cluster.triggers.migration_views import MigrationOperations, MigrationView
from coterie.cluster.triggers.polling_views import (
    AppKeyHoldersView,
    AppKeyOperations,
    DiscoveryView,
    ForgeStatusProvider,
)


def build_trigger_router(triggers: views.TriggerServices, uploads: Uploads) -> APIRouter:
    """Create the routes under /v1/registrations, /v1/triggers, /v1/repositories and /v1/github."""
    router = APIRouter()
    _add_registration_routes(router, triggers.registry, triggers.manual, uploads)
    _add_repository_routes(router, triggers.repositories)
    if triggers.forge_status is not None:
        _add_forge_routes(router, triggers.forge_status)
    if triggers.migrations is not None:
        _add_migration_routes(router, triggers.migrations)
    if triggers.app_keys is not None:
        _add_app_key_routes(router, triggers.app_keys)
    return router


def _add_registration_routes(
    router: APIRouter, registry: views.RegistrationService, manual: views.TriggerOperations, uploads: Uploads
) -> None:
    @router.get("/v1/registrations", **describe_response(views.RegistrationsView))
    async def registrations() -> Response:
        """List the registered workflows, which start automatically."""
        return build_json_response(views.RegistrationsView(registry.list_registrations()))

    @router.get("/v1/registrations/inputs", **describe_response(views.InputsView))
    async def inputs(name: str) -> Response:
        """List the inputs that a registered workflow accepts when it is started manually."""
        return build_json_response(await registry.fetch_inputs(name))

    @router.post("/v1/registrations", **describe_response(views.RegistrationView, 201))
    async def register(body: RegisterRequest) -> Response:
        """Register a workflow, replacing any with the same name. Responds once the registration is durable."""
        with uploads.consume(body.submit.source) as source:
            return build_json_response(await registry.register(body, source), 201)

    @router.post("/v1/registrations/remove", **describe_response(views.RegistrationsView))
    async def unregister(body: bodies.UnregisterBody) -> Response:
        """Unregister a workflow, and list the remaining registrations."""
        await registry.unregister(body.name)
        return build_json_response(views.RegistrationsView(registry.list_registrations()))

    @router.post("/v1/triggers", **describe_response(views.OutcomesView, 201))
    async def trigger(body: TriggerRequest) -> Response:
        """Send an event to one or all registered workflows, and start those whose triggers and filters match."""
        return build_json_response(views.OutcomesView(await manual.trigger(body)), 201)


def _add_repository_routes(router: APIRouter, service: views.RepositoryOperations) -> None:
    def build_listing(registered: bool = False) -> Response:
        listed = (view for view in service.list_repositories() if registered or view.mode != "registered")
        return build_json_response(views.RepositoriesView(tuple(listed)))

    @router.get("/v1/repositories", **describe_response(views.RepositoriesView))
    async def repositories(registered: bool = False) -> Response:
        """List the repositories of the coterie, with their problems. `registered` adds those that are not polled."""
        return build_listing(registered)

    @router.post("/v1/repositories", **describe_response(views.RepositoryView, 201))
    async def watch(body: bodies.WatchBody) -> Response:
        """Start watching a git repository."""
        return build_json_response(await service.watch(body.directory, body.name, body.branches), 201)

    @router.post("/v1/repositories/remove", **describe_response(views.RepositoriesView))
    async def unwatch(body: bodies.UnwatchBody) -> Response:
        """Stop watching a git repository, and list the remaining ones."""
        await service.unwatch(body.directory)
        return build_listing()

    @router.post("/v1/repositories/add", **describe_response(views.RepositoryView, 201))
    async def add(body: bodies.AddRepositoryBody) -> Response:
        """Add a repository to the coterie, or give this machine access to one that has been added."""
        view = await service.add(
            body.location,
            body.name,
            body.token,
            body.pull_request_target,
            body.default_permissions,
            body.workflows,
            body.comment_commands,
            body.reuse_results,
        )
        return build_json_response(view, 201)

    @router.post("/v1/repositories/delete", **describe_response(views.RepositoriesView))
    async def remove(body: bodies.RemoveRepositoryBody) -> Response:
        """Remove a repository from the coterie, and list the remaining ones."""
        await service.remove(body.repository, is_local=body.local)
        return build_listing()


def _add_migration_routes(router: APIRouter, migrations: MigrationOperations) -> None:
    @router.post("/v1/repositories/migrate", **describe_response(MigrationView))
    async def migrate(body: bodies.MigrateRepositoryBody) -> Response:
        """Plan, shadow, move or give back the workflows that a forge's own Actions run."""
        view = await migrations.migrate(
            body.location, body.token, body.step, body.workflows, is_dry_run=body.dry_run, confirmed=body.confirmed
        )
        return build_json_response(view)


def _add_app_key_routes(router: APIRouter, app_keys: AppKeyOperations) -> None:
    @router.post("/v1/github/app-key", **describe_response(AppKeyHoldersView))
    async def give_app_key(body: bodies.AppKeyBody) -> Response:
        """Give this machine's GitHub App key to a member, which uses it from its next start. Only for admins."""
        return build_json_response(await app_keys.give(body.member, is_given=not body.withdraw))


def _add_forge_routes(router: APIRouter, forge_status: ForgeStatusProvider) -> None:
    @router.get("/v1/github", **describe_response(DiscoveryView))
    async def github() -> Response:
        """Report which members poll GitHub, Gitea and Forgejo repositories, the next poll times, and any problems."""
        return build_json_response(forge_status.status())
