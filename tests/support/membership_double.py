"""A fake membership service for testing the membership commands."""

import threading

from coterie.cluster.members.views import (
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
from coterie_protocols.errors import NotFound

PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
SECRETS = (ReadableSecretView("DEPLOY_KEY", "prod", ("alpha",)), ReadableSecretView("TOKEN", "", ("alpha", "beta")))


class MembershipDouble:
    """Records all calls. `can_invite` is whether a new admin may invite other peers."""

    def __init__(self) -> None:
        self.asked: list[tuple[object, ...]] = []
        self.invites = self.draining = False
        self.members = {"laptop", "desk"}
        self.said = ""
        self.held: list[HeldTaskView] = []
        self.gone = threading.Event()

    async def remove(self, name: str, since: str, reason: str) -> RemovalView:
        self._require_member(name)
        self.members.remove(name)
        self.asked.append(("remove", name, since, reason))
        return RemovalView(PEER, name, SECRETS, 2, ("attic",))

    async def replace(self, name: str, since: str, reason: str) -> ReplacementView:
        return ReplacementView("coterie2Word", "2026-12-30T00:00:00Z", await self.remove(name, since, reason))

    async def set_roles(self, name: str, roles: tuple[str, ...]) -> RolesView:
        self._require_member(name)
        self.asked.append(("role", name, roles))
        return RolesView(PEER, name, tuple(sorted(roles)), self.invites and "admin" in roles)

    async def name_heir(self, name: str) -> HeirView:
        self._require_member(name)
        self.asked.append(("heir", name))
        return HeirView(PEER, name)

    async def drain(self, name: str, on: bool, keep: bool) -> DrainView:
        self._require_member(name or "laptop")
        self.asked.append(("drain", name, on, keep))
        self.draining = on
        return DrainView(PEER, name or "laptop", on, tuple(self.held[:1]))

    def warning(self) -> str:
        return self.said

    def held_by(self, name: str) -> DrainView:
        self._require_member(name or "laptop")
        return DrainView(
            PEER, "laptop" if name in ("", PEER) else name, self.draining, (self.held.pop(0),) if self.held else ()
        )

    async def make_recovery_key(self) -> RecoveryView:
        self.asked.append(("recovery",))
        return RecoveryView("coterie2Word")

    async def leave(self, reason: str) -> LeavingView:
        self.asked.append(("leave", reason))
        return LeavingView("home", "/var/lib/coterie")

    async def go(self) -> None:
        self.gone.set()

    def _require_member(self, name: str) -> None:
        if name != PEER and name not in self.members:
            raise NotFound(f"no member is called {name!r}", "see: coterie peer list")
