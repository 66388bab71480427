"""The routes for secrets, variables and the rules of environments."""

from typing import Literal

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api.answers import answers, json_answer, use
from coterie.api.bodies import EnvironmentBody, ValueBody
from coterie.cluster.interface import Daemon
from coterie.cluster.views import EnvironmentsView, EnvironmentView, ValuesView, ValueView


def value_routes(daemon: Daemon, kind: Literal["secrets", "variables"]) -> APIRouter:
    """List, set and remove one kind of value. What a secret holds goes in and never comes out."""
    router = APIRouter(prefix=f"/v1/{kind}", tags=[kind])

    async def list_() -> Response:
        """The secrets and variables that are kept here, by environment and name."""
        return json_answer(ValuesView(daemon.kept(kind).list()))

    async def set_(name: str, body: ValueBody) -> Response:
        """Adds or replaces one; answers once it is durable."""
        return json_answer(daemon.kept(kind).set(name, body.environment, body.value, body.repository))

    async def remove(name: str, environment: str = "", repository: str = "") -> Response:
        """Forgets one, and tells what is left."""
        daemon.kept(kind).remove(name, environment, repository)
        return json_answer(ValuesView(daemon.kept(kind).list()))

    router.add_api_route("", list_, methods=["GET"], name=f"list {kind}", **answers(ValuesView))
    router.add_api_route("/{name}", set_, methods=["PUT"], name=f"set {kind}", **answers(ValueView))
    router.add_api_route("/{name}", remove, methods=["DELETE"], name=f"remove {kind}", **answers(ValuesView))
    return router


def environment_routes(daemon: Daemon) -> APIRouter:
    """List, set and remove the rules of environments, at /v1/environments."""
    router = APIRouter()

    @router.get("/v1/environments", **answers(EnvironmentsView))
    async def environments() -> Response:
        """The environments that have rules here."""
        return json_answer(EnvironmentsView(daemon.environments.list()))

    @router.put("/v1/environments/{name}", **answers(EnvironmentView))
    async def set_environment(name: str, body: EnvironmentBody) -> Response:
        """Replaces the rules of one; answers once that is durable."""
        wanted = EnvironmentView(name, body.repository, body.branches, body.tags, body.approvers)
        return json_answer(daemon.environments.set(wanted))

    @router.delete("/v1/environments/{name}", **answers(EnvironmentsView))
    async def remove_environment(name: str, repository: str = "") -> Response:
        """Forgets the rules of one, and tells what is left."""
        daemon.environments.remove(name, repository)
        return json_answer(EnvironmentsView(daemon.environments.list()))

    use(environments, set_environment, remove_environment)
    return router
