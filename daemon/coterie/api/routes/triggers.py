"""The routes of registered workflows, triggers and watched repositories."""

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.answers import answers, json_answer, use
from coterie.api.uploads import Uploads
from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers import views
from coterie.cluster.triggers.polling_views import Discovering, DiscoveryView


def trigger_routes(triggers: views.Triggers, uploads: Uploads) -> APIRouter:
    """The routes under /v1/registrations, /v1/triggers, /v1/repositories and /v1/github."""
    router = APIRouter()
    _registrations(router, triggers.registering, uploads)
    _repositories(router, triggers.watching)
    if triggers.discovering is not None:
        _discovery(router, triggers.discovering)
    return router


def _registrations(router: APIRouter, registering: views.Registering, uploads: Uploads) -> None:
    @router.get("/v1/registrations", **answers(views.RegistrationsView))
    async def registrations() -> Response:
        """The workflows that start by themselves."""
        return json_answer(views.RegistrationsView(registering.registered()))

    @router.get("/v1/registrations/inputs", **answers(views.InputsView))
    async def inputs(name: str) -> Response:
        """The inputs that a registered workflow takes when somebody starts it by hand."""
        return json_answer(await registering.inputs(name))

    @router.post("/v1/registrations", **answers(views.RegistrationView, 201))
    async def register(body: RegisterRequest) -> Response:
        """Registers a workflow, in the place of an earlier one of that name; answers once it is durable."""
        with uploads.taken(body.submit.source) as source:
            return json_answer(await registering.register(body, source), 201)

    @router.post("/v1/registrations/remove", **answers(views.RegistrationsView))
    async def unregister(body: bodies.UnregisterBody) -> Response:
        """Takes a registered workflow off, and tells what is left."""
        await registering.unregister(body.name)
        return json_answer(views.RegistrationsView(registering.registered()))

    @router.post("/v1/triggers", **answers(views.OutcomesView, 201))
    async def trigger(body: TriggerRequest) -> Response:
        """Starts every registered workflow, or one, if it listens to an event and lets it through."""
        return json_answer(views.OutcomesView(await registering.trigger(body)), 201)

    use(registrations, inputs, register, unregister, trigger)


def _repositories(router: APIRouter, watching: views.Watching) -> None:
    @router.get("/v1/repositories", **answers(views.RepositoriesView))
    async def repositories() -> Response:
        """The git directories that this daemon watches."""
        return json_answer(views.RepositoriesView(watching.watched()))

    @router.post("/v1/repositories", **answers(views.RepositoryView, 201))
    async def watch(body: bodies.WatchBody) -> Response:
        """Watches a git directory from now on."""
        return json_answer(await watching.watch(body.directory, body.name, body.branches), 201)

    @router.post("/v1/repositories/remove", **answers(views.RepositoriesView))
    async def unwatch(body: bodies.UnwatchBody) -> Response:
        """Watches it no longer, and tells what is left."""
        await watching.unwatch(body.directory)
        return json_answer(views.RepositoriesView(watching.watched()))

    use(repositories, watch, unwatch)


def _discovery(router: APIRouter, discovering: Discovering) -> None:
    @router.get("/v1/github", **answers(DiscoveryView))
    async def github() -> Response:
        """Tells who looks after repositories on GitHub, Gitea and Forgejo, when next, and what is in the way."""
        return json_answer(discovering.status())

    use(github)
