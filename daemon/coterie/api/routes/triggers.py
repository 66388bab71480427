"""The routes for registered workflows, triggers and watched repositories."""

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.answers import answers, json_answer, use
from coterie.api.uploads import Uploads
from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers import views
from coterie.cluster.triggers.polling_views import Discovering, DiscoveryView


def trigger_routes(triggers: views.Triggers, uploads: Uploads) -> APIRouter:
    """Create the routes under /v1/registrations, /v1/triggers, /v1/repositories and /v1/github."""
    router = APIRouter()
    _registrations(router, triggers.registering, uploads)
    _repositories(router, triggers.watching)
    if triggers.discovering is not None:
        _discovery(router, triggers.discovering)
    return router


def _registrations(router: APIRouter, registry: views.Registering, uploads: Uploads) -> None:
    @router.get("/v1/registrations", **answers(views.RegistrationsView))
    async def registrations() -> Response:
        """List the registered workflows, which start automatically."""
        return json_answer(views.RegistrationsView(registry.registered()))

    @router.get("/v1/registrations/inputs", **answers(views.InputsView))
    async def inputs(name: str) -> Response:
        """List the inputs that a registered workflow accepts when it is started manually."""
        return json_answer(await registry.inputs(name))

    @router.post("/v1/registrations", **answers(views.RegistrationView, 201))
    async def register(body: RegisterRequest) -> Response:
        """Register a workflow, replacing any with the same name. Responds once the registration is durable."""
        with uploads.taken(body.submit.source) as source:
            return json_answer(await registry.register(body, source), 201)

    @router.post("/v1/registrations/remove", **answers(views.RegistrationsView))
    async def unregister(body: bodies.UnregisterBody) -> Response:
        """Unregister a workflow, and list the remaining registrations."""
        await registry.unregister(body.name)
        return json_answer(views.RegistrationsView(registry.registered()))

    @router.post("/v1/triggers", **answers(views.OutcomesView, 201))
    async def trigger(body: TriggerRequest) -> Response:
        """Send an event to one or all registered workflows, and start those whose triggers and filters match."""
        return json_answer(views.OutcomesView(await registry.trigger(body)), 201)

    use(registrations, inputs, register, unregister, trigger)


def _repositories(router: APIRouter, watcher: views.Watching) -> None:
    @router.get("/v1/repositories", **answers(views.RepositoriesView))
    async def repositories() -> Response:
        """List the git repositories that this daemon watches."""
        return json_answer(views.RepositoriesView(watcher.watched()))

    @router.post("/v1/repositories", **answers(views.RepositoryView, 201))
    async def watch(body: bodies.WatchBody) -> Response:
        """Start watching a git repository."""
        return json_answer(await watcher.watch(body.directory, body.name, body.branches), 201)

    @router.post("/v1/repositories/remove", **answers(views.RepositoriesView))
    async def unwatch(body: bodies.UnwatchBody) -> Response:
        """Stop watching a git repository, and list the remaining ones."""
        await watcher.unwatch(body.directory)
        return json_answer(views.RepositoriesView(watcher.watched()))

    use(repositories, watch, unwatch)


def _discovery(router: APIRouter, forge_status: Discovering) -> None:
    @router.get("/v1/github", **answers(DiscoveryView))
    async def github() -> Response:
        """Report which members poll GitHub, Gitea and Forgejo repositories, the next poll times, and any problems."""
        return json_answer(forge_status.status())

    use(github)
