"""The routes that change membership and roles."""

from typing import Annotated

from fastapi import APIRouter
from pydantic import Field
from starlette.background import BackgroundTask
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.responses import build_json_response, describe_response
from coterie.cluster.members import views
from coterie.cluster.members.membership import MembershipService
from coterie.cluster.members.voters import VotersView
from coterie.formats.request_fields import ShortString
from coterie_protocols.clock.decisions import VOTERS_MAX
from coterie_protocols.clock.ops import Role


class MemberBody(bodies.NoBody):
    """The name or ID of a member."""

    member: ShortString


class RemovalBody(MemberBody):
    """The member to remove. If `since` (an event or run) is set, its events from that point on are invalidated."""

    since: ShortString = ""
    reason: bodies.Reason = ""


class RolesBody(MemberBody):
    """The complete new set of roles for a member."""

    roles: Annotated[tuple[Role, ...], Field(min_length=1, max_length=5)]


class DrainBody(bodies.NoBody):
    """The member to drain, or to resume if `on` is false. An empty `member` means this machine.

    With `keep`, the drain persists across restarts.
    """

    member: ShortString = ""
    on: bool = True
    keep: bool = False


class VotersBody(bodies.NoBody):
    """The names or IDs of the voters, or none for the default. With `force`, the current voters need not consent."""

    voters: Annotated[tuple[ShortString, ...], Field(max_length=VOTERS_MAX)] = ()
    force: bool = False


class LeaveBody(bodies.NoBody):
    """The reason why this machine is leaving the coterie."""

    reason: bodies.Reason = ""


def build_member_router(membership: MembershipService) -> APIRouter:
    """Create the routes under /v1/members/."""
    router = APIRouter()

    @router.post("/v1/members/remove", **describe_response(views.RemovalView))
    async def remove(body: RemovalBody) -> Response:
        """Remove a member, and list the secrets that it had access to."""
        return build_json_response(await membership.remove(body.member, body.since, body.reason))

    @router.post("/v1/members/replace", **describe_response(views.ReplacementView))
    async def replace(body: RemovalBody) -> Response:
        """Remove a member, and create an invitation for a replacement machine."""
        return build_json_response(await membership.replace(body.member, body.since, body.reason))

    @router.post("/v1/members/roles", **describe_response(views.RolesView))
    async def set_roles(body: RolesBody) -> Response:
        """Replace the roles of a member."""
        return build_json_response(await membership.set_roles(body.member, body.roles))

    @router.post("/v1/members/heir", **describe_response(views.HeirView))
    async def name_heir(body: MemberBody) -> Response:
        """Make an admin this machine's successor, ranked directly after it."""
        return build_json_response(await membership.name_successor(body.member))

    @router.get("/v1/members/voters", **describe_response(VotersView))
    async def list_voters() -> Response:
        """List the members that make results final and grant protected jobs."""
        return build_json_response(membership.list_voters())

    @router.post("/v1/members/voters", **describe_response(VotersView))
    async def set_voters(body: VotersBody) -> Response:
        """Choose the voters. Responds once they have taken over, or with `pending` if they cannot yet."""
        return build_json_response(await membership.set_voters(body.voters, body.force))

    @router.post("/v1/members/drain", **describe_response(views.DrainView))
    async def drain(body: DrainBody) -> Response:
        """Drain a machine: it finishes its tasks and claims no new ones. With `keep`, this survives restarts."""
        return build_json_response(await membership.drain(body.member, body.on, body.keep))

    @router.get("/v1/members/drain", **describe_response(views.DrainView))
    async def held_by(member: ShortString = "") -> Response:
        """List the tasks that a machine is still running."""
        return build_json_response(membership.get_drain_status(member))

    @router.post("/v1/members/recovery", **describe_response(views.RecoveryView))
    async def make_recovery_key(body: bodies.NoBody) -> Response:
        """Create a recovery key, an invitation that restores admin access if all admins are lost."""
        return build_json_response(await membership.make_recovery_key())

    @router.post("/v1/members/leave", **describe_response(views.LeavingView))
    async def leave(body: LeaveBody) -> Response:
        """Remove this machine from the coterie. The daemon then rejects further requests."""
        response = build_json_response(await membership.leave(body.reason))
        response.background = BackgroundTask(membership.shut_down)
        return response

    return router
