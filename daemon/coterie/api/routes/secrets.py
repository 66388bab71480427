"""The routes for secrets, variables and environment protection rules.

Each is either stored on this machine or shared with the coterie. A request that does not say which kind it means
changes the shared value if there is one or if its repository was added, and this machine's value otherwise.
The rules of an environment are also shared if its secrets are, or if they name people for all repositories.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Literal

from coterie.api.bodies import EnvironmentBody, ValueBody
from coterie.api.routing import Routes
from coterie.cluster.interface import Daemon
from coterie.cluster.secrets.protection import ProtectionView, build_protection_view
from coterie.cluster.secrets.shared_service import ScopedView, SharedValueService
from coterie.cluster.secrets.value_file import ValueKind
from coterie.cluster.secrets.views import EnvironmentsView, EnvironmentView, ValuesView, ValueView
from coterie_protocols.clock.people import name_forge_approver
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE
from coterie_protocols.workflow.secrets.shared_values import SharedKind
from coterie_protocols.workflow.secrets.value_scopes import is_pattern_scope

ApproverResolver = Callable[[Sequence[str], str], Awaitable[tuple[str, ...]]]
"""Looks up the people and teams among the approvers of a repository's environment."""


def add_value_routes(
    routes: Routes, daemon: Daemon, sharing: SharedValueService | None, plural: Literal["secrets", "variables"]
) -> None:
    """Create the routes that list, set, share and remove secrets or variables. Secret values are write-only."""
    path = f"/v1/{plural}"
    kind: ValueKind = "secret" if plural == "secrets" else "variable"

    @routes.get(path, name=f"list {plural}", tags=[plural])
    async def list_() -> ValuesView:
        """List the secrets or variables that are stored on this machine, followed by the shared ones."""
        return ValuesView(_list_values(daemon, sharing, kind))

    @routes.put(path + "/{name}", name=f"set {plural}", tags=[plural])
    async def set_(name: str, body: ValueBody) -> ValueView:
        """Add or replace a secret or variable. Responds once the change is durable."""
        scope = body.repository, body.environment, name
        if body.public and not (kind == "secret" and is_pattern_scope(body.repository)):
            raise UserError("--public applies only to the secrets of a pattern", "add --repository 'OWNER/*'")
        if _selects_shared(sharing, body.shared, kind, *scope, is_new=True):
            view = await _require(sharing).set_value(kind, *scope, body.value, body.public)
        else:
            view = daemon.get_value_store(plural).set(name, body.environment, body.value, body.repository, body.public)
        return _add_matches(sharing, view)

    @routes.post(path + "/{name}/share", name=f"share {plural}", tags=[plural])
    async def share(name: str, environment: str = "", repository: str = "") -> ValueView:
        """Turn a secret or variable that is stored on this machine into a shared one."""
        return _add_matches(sharing, await _require(sharing).share_value(kind, repository, environment, name))

    @routes.delete(path + "/{name}", name=f"remove {plural}", tags=[plural])
    async def remove(name: str, environment: str = "", repository: str = "", shared: bool | None = None) -> ValuesView:
        """Delete a secret or variable, and list the remaining ones."""
        if _selects_shared(sharing, shared, kind, repository, environment, name):
            await _require(sharing).remove(kind, repository, environment, name)
        else:
            daemon.get_value_store(plural).remove(name, environment, repository)
        return await list_()


def add_environment_routes(
    routes: Routes, daemon: Daemon, sharing: SharedValueService | None, resolve: ApproverResolver | None
) -> None:
    @routes.get("/v1/environments")
    async def environments() -> EnvironmentsView:
        """List the environments that have protection rules on this machine, followed by those with shared rules."""
        shared = sharing.list_environments() if sharing else ()
        return EnvironmentsView(tuple(_add_matches(sharing, view) for view in (*daemon.environments.list(), *shared)))

    @routes.get("/v1/protection")
    async def protection(environment: str = "", repository: str = "") -> ProtectionView:
        """Say which rules protect the secrets of an environment, or of all. Give both names as the lists show them."""
        rules = (await environments()).environments
        return build_protection_view(_list_values(daemon, sharing, "secret"), rules, environment, repository)

    @routes.put("/v1/environments/{name}")
    async def set_environment(name: str, body: EnvironmentBody) -> EnvironmentView:
        """Replace the rules of an environment. Responds once the change is durable."""
        approvers = await resolve(body.approvers, body.repository) if resolve else body.approvers
        environment = EnvironmentView(
            name, body.repository, body.branches, body.tags, approvers, body.protected, body.prevent_self_review
        )
        is_shared = _selects_shared(sharing, body.shared, "environment", body.repository, name, is_new=True)
        if body.shared is None and sharing is not None and not is_shared:
            # People approve the runs of whichever member polls, and local rules would not apply to those.
            names_people = not body.repository and any(map(name_forge_approver, approvers))
            is_shared = names_people or sharing.should_share_rules(body.repository, name)
        if is_shared:
            return _add_matches(sharing, await _require(sharing).set_environment(environment))
        if sharing is not None:
            sharing.require_local_rules_allowed(body.repository, name, environment)
        return _add_matches(sharing, daemon.environments.set(environment))

    @routes.post("/v1/environments/{name}/share")
    async def share_environment(name: str, repository: str = "") -> EnvironmentView:
        """Turn the rules that are stored on this machine into shared ones."""
        return _add_matches(sharing, await _require(sharing).share_environment(repository, name))

    @routes.delete("/v1/environments/{name}")
    async def remove_environment(name: str, repository: str = "", shared: bool | None = None) -> EnvironmentsView:
        """Delete the rules of an environment, and list the remaining environments."""
        if _selects_shared(sharing, shared, "environment", repository, name):
            await _require(sharing).remove("environment", repository, name)
        else:
            daemon.environments.remove(name, repository)
        return await environments()


def _list_values(daemon: Daemon, sharing: SharedValueService | None, kind: ValueKind) -> tuple[ValueView, ...]:
    local = daemon.get_value_store("secrets" if kind == "secret" else "variables").list()
    shared = sharing.list_values(kind) if sharing else ()
    return tuple(_add_matches(sharing, view) for view in (*local, *shared))


def _selects_shared(
    sharing: SharedValueService | None,
    requested: bool | None,
    kind: SharedKind,
    repository: str,
    environment: str,
    name: str = "",
    *,
    is_new: bool = False,
) -> bool:
    """Return whether a request applies to the shared value. `is_new` means that the request may create the value."""
    if environment.strip().lower() == DEPENDABOT_SCOPE:
        if kind == "environment":
            raise UserError(
                f"{DEPENDABOT_SCOPE} is not an environment, so it has no rules; it only marks Dependabot's secrets",
                "to release a secret to Dependabot's runs: coterie secret set NAME --dependabot",
            )
        if kind != "secret" or requested is False:
            raise UserError("only shared secrets can be released to Dependabot", "coterie secret set NAME --dependabot")
        return True
    if requested is not None or sharing is None:
        return bool(requested)
    if not is_new:
        return sharing.can_remove(kind, repository, environment, name)
    return sharing.has(kind, repository, environment, name) or sharing.is_shared_by_default(repository)


def _add_matches(sharing: SharedValueService | None, view: ScopedView) -> ScopedView:
    return sharing.add_matches(view) if sharing else view


def _require(sharing: SharedValueService | None) -> SharedValueService:
    if sharing is None:
        raise UserError("this daemon does not support shared values", "omit --shared")
    return sharing
