"""A fake membership service for testing the membership commands."""

import threading

from coterie.cluster.members.views import (
    CredentialView,
    DrainView,
    HeirView,
    HeldTaskView,
    LeavingView,
    ReadableSecretView,
    RecoveryView,
    RemovalView,
    ReplacementView,
    RolesView,
)
from coterie.cluster.members.voters import VotersView, VoterView
from coterie_protocols.errors import NotFound

PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
SECRETS = (ReadableSecretView("DEPLOY_KEY", "prod", ("alpha",)), ReadableSecretView("TOKEN", "", ("alpha", "beta")))


class FakeMembership:
    """Records all calls. `can_invite` is whether a new admin may invite other peers."""

    departures = None

    def __init__(self) -> None:
        self.calls: list[tuple[object, ...]] = []
        self.can_invite = self.draining = False
        self.members = {"laptop", "desk"}
        self.roles: dict[str, tuple[str, ...]] = {}
        self.warning_text = ""
        self.voters = VotersView((VoterView(PEER, "desk", True),), has_quorum=True, named=False)
        self.held_tasks: list[HeldTaskView] = []
        self.has_left = threading.Event()

    async def remove(self, name: str, since: str, reason: str) -> RemovalView:
        self._require_member(name)
        self.members.remove(name)
        self.calls.append(("remove", name, since, reason))
        return RemovalView(PEER, name, SECRETS, 2, ("attic",))

    async def replace(self, name: str, since: str, reason: str) -> ReplacementView:
        roles = self.roles.get(name, ())
        removal = await self.remove(name, since, reason)
        return ReplacementView("coterie2Word", "2026-12-30T00:00:00Z", removal, roles if "vouch" in roles else ())

    async def set_roles(self, name: str, roles: tuple[str, ...], change: str = "replace") -> RolesView:
        self._require_member(name)
        self.calls.append(("role", name, roles))
        self.roles[name] = tuple(sorted(roles))
        return RolesView(PEER, name, tuple(sorted(roles)), self.can_invite and "admin" in roles)

    async def name_successor(self, name: str) -> HeirView:
        self._require_member(name)
        self.calls.append(("heir", name))
        return HeirView(PEER, name)

    def list_voters(self) -> VotersView:
        return self.voters

    async def set_voters(self, names: tuple[str, ...], force: bool) -> VotersView:
        for name in names:
            self._require_member(name)
        self.calls.append(("voters", names, force))
        return self.voters

    async def drain(self, name: str, on: bool, keep: bool) -> DrainView:
        self._require_member(name or "laptop")
        self.calls.append(("drain", name, on, keep))
        self.draining = on
        return DrainView(PEER, name or "laptop", on, tuple(self.held_tasks[:1]))

    def get_warning(self) -> str:
        return self.warning_text

    def get_drain_status(self, name: str) -> DrainView:
        self._require_member(name or "laptop")
        return DrainView(
            PEER,
            "laptop" if name in ("", PEER) else name,
            self.draining,
            (self.held_tasks.pop(0),) if self.held_tasks else (),
        )

    async def make_recovery_key(self) -> RecoveryView:
        self.calls.append(("recovery",))
        return RecoveryView("coterie2Word")

    async def leave(self, reason: str) -> LeavingView:
        self.calls.append(("leave", reason))
        return LeavingView("home", "/var/lib/coterie", credentials=(CredentialView("the token", "coterie add"),))

    async def shut_down(self) -> None:
        self.has_left.set()

    def _require_member(self, name: str) -> None:
        if name != PEER and name not in self.members:
            raise NotFound(f"no member is called {name!r}", "see: coterie peer list")
