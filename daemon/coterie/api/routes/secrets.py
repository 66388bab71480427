"""The routes for secrets, variables and environment protection rules."""

from typing import Literal

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api.bodies import EnvironmentBody, ValueBody
from coterie.api.responses import build_json_response, describe_response, mark_used
from coterie.cluster.interface import Daemon
from coterie.cluster.views import EnvironmentsView, EnvironmentView, ValuesView, ValueView


def build_value_router(daemon: Daemon, kind: Literal["secrets", "variables"]) -> APIRouter:
    """Create the routes that list, set and remove secrets or variables. Secret values are write-only."""
    router = APIRouter(prefix=f"/v1/{kind}", tags=[kind])

    async def list_() -> Response:
        """List the secrets or variables that are stored on this machine, by environment and name."""
        return build_json_response(ValuesView(daemon.get_value_store(kind).list()))

    async def set_(name: str, body: ValueBody) -> Response:
        """Add or replace a secret or variable. Responds once the change is durable."""
        return build_json_response(
            daemon.get_value_store(kind).set(name, body.environment, body.value, body.repository)
        )

    async def remove(name: str, environment: str = "", repository: str = "") -> Response:
        """Delete a secret or variable, and list the remaining ones."""
        daemon.get_value_store(kind).remove(name, environment, repository)
        return build_json_response(ValuesView(daemon.get_value_store(kind).list()))

    router.add_api_route("", list_, methods=["GET"], name=f"list {kind}", **describe_response(ValuesView))
    router.add_api_route("/{name}", set_, methods=["PUT"], name=f"set {kind}", **describe_response(ValueView))
    router.add_api_route("/{name}", remove, methods=["DELETE"], name=f"remove {kind}", **describe_response(ValuesView))
    return router


def build_environment_router(daemon: Daemon) -> APIRouter:
    """Create the routes under /v1/environments."""
    router = APIRouter()

    @router.get("/v1/environments", **describe_response(EnvironmentsView))
    async def environments() -> Response:
        """List the environments that have protection rules on this machine."""
        return build_json_response(EnvironmentsView(daemon.environments.list()))

    @router.put("/v1/environments/{name}", **describe_response(EnvironmentView))
    async def set_environment(name: str, body: EnvironmentBody) -> Response:
        """Replace the rules of an environment. Responds once the change is durable."""
        environment = EnvironmentView(name, body.repository, body.branches, body.tags, body.approvers)
        return build_json_response(daemon.environments.set(environment))

    @router.delete("/v1/environments/{name}", **describe_response(EnvironmentsView))
    async def remove_environment(name: str, repository: str = "") -> Response:
        """Delete the rules of an environment, and list the remaining environments."""
        daemon.environments.remove(name, repository)
        return build_json_response(EnvironmentsView(daemon.environments.list()))

    mark_used(environments, set_environment, remove_environment)
    return router
