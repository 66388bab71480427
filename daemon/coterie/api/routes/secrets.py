"""The routes for secrets, variables and environment protection rules."""

from typing import Literal

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api.answers import answers, json_answer, use
from coterie.api.bodies import EnvironmentBody, ValueBody
from coterie.cluster.interface import Daemon
from coterie.cluster.views import EnvironmentsView, EnvironmentView, ValuesView, ValueView


def value_routes(daemon: Daemon, kind: Literal["secrets", "variables"]) -> APIRouter:
    """Create the routes that list, set and remove secrets or variables. Secret values are write-only."""
    router = APIRouter(prefix=f"/v1/{kind}", tags=[kind])

    async def list_() -> Response:
        """List the secrets or variables that are stored on this machine, by environment and name."""
        return json_answer(ValuesView(daemon.kept(kind).list()))

    async def set_(name: str, body: ValueBody) -> Response:
        """Add or replace a secret or variable. Responds once the change is durable."""
        return json_answer(daemon.kept(kind).set(name, body.environment, body.value, body.repository))

    async def remove(name: str, environment: str = "", repository: str = "") -> Response:
        """Delete a secret or variable, and list the remaining ones."""
        daemon.kept(kind).remove(name, environment, repository)
        return json_answer(ValuesView(daemon.kept(kind).list()))

    router.add_api_route("", list_, methods=["GET"], name=f"list {kind}", **answers(ValuesView))
    router.add_api_route("/{name}", set_, methods=["PUT"], name=f"set {kind}", **answers(ValueView))
    router.add_api_route("/{name}", remove, methods=["DELETE"], name=f"remove {kind}", **answers(ValuesView))
    return router


def environment_routes(daemon: Daemon) -> APIRouter:
    """Create the routes under /v1/environments."""
    router = APIRouter()

    @router.get("/v1/environments", **answers(EnvironmentsView))
    async def environments() -> Response:
        """List the environments that have protection rules on this machine."""
        return json_answer(EnvironmentsView(daemon.environments.list()))

    @router.put("/v1/environments/{name}", **answers(EnvironmentView))
    async def set_environment(name: str, body: EnvironmentBody) -> Response:
        """Replace the rules of an environment. Responds once the change is durable."""
        environment = EnvironmentView(name, body.repository, body.branches, body.tags, body.approvers)
        return json_answer(daemon.environments.set(environment))

    @router.delete("/v1/environments/{name}", **answers(EnvironmentsView))
    async def remove_environment(name: str, repository: str = "") -> Response:
        """Delete the rules of an environment, and list the remaining environments."""
        daemon.environments.remove(name, repository)
        return json_answer(EnvironmentsView(daemon.environments.list()))

    use(environments, set_environment, remove_environment)
    return router
