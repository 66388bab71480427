"""The routes that change membership and roles."""

from typing import Annotated

from pydantic import Field
from starlette.background import BackgroundTask
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.responses import build_json_response
from coterie.api.routing import Routes
from coterie.cluster.members import views
from coterie.cluster.members.membership import MembershipService, RoleChange
from coterie.cluster.members.voters import VotersView
from coterie.cluster.repair.views import HandOverView
from coterie.formats.request_fields import ShortString
from coterie_protocols.clock.decisions import VOTERS_MAX
from coterie_protocols.clock.ops import Role
from coterie_protocols.errors import NotFound


class MemberBody(bodies.NoBody):
    """The name or ID of a member."""

    member: ShortString


class RemovalBody(MemberBody):
    """The member to remove. If `since` (an event or run) is set, its events from that point on are invalidated."""

    since: ShortString = ""
    reason: bodies.Reason = ""


class RolesBody(MemberBody):
    """The complete new set of roles for a member or, depending on `change`, those to add or to remove."""

    roles: Annotated[tuple[Role, ...], Field(min_length=1, max_length=6)]
    change: RoleChange = "replace"


class HandOverBody(bodies.NoBody):
    """The member whose files to copy, by default this machine. `follow` asks only for the progress."""

    member: ShortString = ""
    follow: bool = False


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


def add_member_routes(routes: Routes, membership: MembershipService) -> None:
    @routes.post("/v1/members/remove")
    async def remove(body: RemovalBody) -> views.RemovalView:
        """Remove a machine, and list the secrets that it had access to."""
        return await membership.remove(body.member, body.since, body.reason)

    @routes.post("/v1/members/hand-over")
    async def hand_over(body: HandOverBody) -> HandOverView:
        """Copy the files that only one machine has. Follow this until it has finished, and then remove the machine."""
        if membership.departures is None:
            raise NotFound("this daemon cannot hand over files")
        return await membership.departures.hand_over(body.member, not body.follow)

    @routes.post("/v1/members/replace")
    async def replace(body: RemovalBody) -> views.ReplacementView:
        """Remove a machine, and create an invitation for its replacement."""
        return await membership.replace(body.member, body.since, body.reason)

    @routes.post("/v1/members/roles")
    async def set_roles(body: RolesBody) -> views.RolesView:
        """Replace, add or remove the roles of a machine."""
        return await membership.set_roles(body.member, body.roles, body.change)

    @routes.post("/v1/members/heir")
    async def name_heir(body: MemberBody) -> views.HeirView:
        """Make an admin this machine's successor, ranked directly after it."""
        return await membership.name_successor(body.member)

    @routes.get("/v1/members/voters")
    async def list_voters() -> VotersView:
        """List the machines that make results final and grant protected jobs."""
        return membership.list_voters()

    @routes.post("/v1/members/voters")
    async def set_voters(body: VotersBody) -> VotersView:
        """Choose the voters. Responds once they have taken over, or with `pending` if they cannot yet."""
        return await membership.set_voters(body.voters, body.force)

    @routes.post("/v1/members/drain")
    async def drain(body: DrainBody) -> views.DrainView:
        """Drain a machine: it finishes its tasks and claims no new ones. With `keep`, this survives restarts."""
        return await membership.drain(body.member, body.on, body.keep)

    @routes.get("/v1/members/drain")
    async def held_by(member: ShortString = "") -> views.DrainView:
        """List the tasks that a machine is still running."""
        return membership.get_drain_status(member)

    @routes.post("/v1/members/recovery")
    async def make_recovery_key(body: bodies.NoBody) -> views.RecoveryView:
        """Create a recovery key, an invitation that restores admin access if all admins are lost."""
        return await membership.make_recovery_key()

    @routes.post("/v1/members/leave")
    async def leave(body: LeaveBody) -> views.LeavingView | Response:
        """Remove this machine from the coterie. The daemon then rejects further requests."""
        response = build_json_response(await membership.leave(body.reason))
        response.background = BackgroundTask(membership.shut_down)
        return response
