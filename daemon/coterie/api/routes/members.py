"""The routes that change who is a member, and with which roles."""

from typing import Annotated

from fastapi import APIRouter
from pydantic import Field
from starlette.background import BackgroundTask
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.answers import answers, json_answer, use
from coterie.cluster.members import views
from coterie.cluster.members.membership import Membership
from coterie.formats.request_fields import Short
from coterie_protocols.clock.ops import Role


class MemberBody(bodies.NoBody):
    """A member, by its name or its id."""

    member: Short


class RemovalBody(MemberBody):
    """Names the member to remove. With `since`, an event or run, nothing counts that it did from there on."""

    since: Short = ""
    reason: bodies.Reason = ""


class RolesBody(MemberBody):
    """The roles that a member has from now on."""

    roles: Annotated[tuple[Role, ...], Field(min_length=1, max_length=4)]


class DrainBody(bodies.NoBody):
    """The member that is to take nothing new (`on`), or to work again; "" is this machine."""

    member: Short = ""
    on: bool = True
    keep: bool = False


class LeaveBody(bodies.NoBody):
    """The reason why this machine leaves."""

    reason: bodies.Reason = ""


def member_routes(membership: Membership) -> APIRouter:
    """The routes under /v1/members/."""
    router = APIRouter()

    @router.post("/v1/members/remove", **answers(views.RemovalView))
    async def remove(body: RemovalBody) -> Response:
        """Removes a member, and tells which secrets it could read."""
        return json_answer(await membership.remove(body.member, body.since, body.reason))

    @router.post("/v1/members/replace", **answers(views.ReplacementView))
    async def replace(body: RemovalBody) -> Response:
        """Removes a member, and invites another machine to its place."""
        return json_answer(await membership.replace(body.member, body.since, body.reason))

    @router.post("/v1/members/roles", **answers(views.RolesView))
    async def set_roles(body: RolesBody) -> Response:
        """Gives a member these roles and no others."""
        return json_answer(await membership.set_roles(body.member, body.roles))

    @router.post("/v1/members/heir", **answers(views.HeirView))
    async def name_heir(body: MemberBody) -> Response:
        """Names the admin that comes right behind this one."""
        return json_answer(await membership.name_heir(body.member))

    @router.post("/v1/members/drain", **answers(views.DrainView))
    async def drain(body: DrainBody) -> Response:
        """Has a machine finish what it runs and take nothing new; with `keep` also after a restart."""
        return json_answer(await membership.drain(body.member, body.on, body.keep))

    @router.get("/v1/members/drain", **answers(views.DrainView))
    async def held_by(member: Short = "") -> Response:
        """Lists what a machine still runs."""
        return json_answer(membership.held_by(member))

    @router.post("/v1/members/recovery", **answers(views.RecoveryView))
    async def make_recovery_key(body: bodies.NoBody) -> Response:
        """Makes an invitation for the day when all admins are lost."""
        return json_answer(await membership.make_recovery_key())

    @router.post("/v1/members/leave", **answers(views.LeavingView))
    async def leave(body: LeaveBody) -> Response:
        """Ends this machine's own membership. From then on the daemon answers nothing else."""
        response = json_answer(await membership.leave(body.reason))
        response.background = BackgroundTask(membership.go)
        return response

    use(remove, replace, set_roles, name_heir, drain, held_by, make_recovery_key, leave)
    return router
