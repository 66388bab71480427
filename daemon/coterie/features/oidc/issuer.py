"""Obtains OpenID Connect tokens for this machine's jobs from a signer."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import structlog
import trio

from coterie.cluster.oidc_signers import list_signers
from coterie.features.oidc.claims import require_eligible_run
from coterie.features.oidc.signer import SIGNER_SERVICE, SIGNING_S_MAX, Signer, SigningReply, SigningRequest
from coterie.features.relay.handshake import receive_message, send_message
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie.node.ports.relay import IdentityToken, JobToken, PermissionResolver, TokenIssuer
from coterie_protocols.errors import NotAllowed, TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.names import Cid, RunId

REPLY_S_MAX: Final = SIGNING_S_MAX + 5
_NO_SIGNER: Final = "no machine signs them; run `coterie oidc --enable` on an admin's machine"
_UNAVAILABLE_HINT: Final = "check its daemon, or add a signer with `coterie oidc --enable`"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class IdentityIssuer:
    """Adds OpenID Connect to the tokens of `inner` (ports.relay.TokenIssuer). `signer` is this member's own."""

    inner: TokenIssuer
    signer: Signer
    streams: MemberStreams

    @asynccontextmanager
    async def issue(
        self, run: RunId, claim: Cid, permissions: PermissionResolver, supplied: str = ""
    ) -> AsyncGenerator[JobToken | None]:
        async with self.inner.issue(run, claim, permissions, supplied) as token:
            yield token and replace(token, identity=self._find_obstacle(run) or partial(self.request, run, claim))

    def _find_obstacle(self, run_id: RunId) -> str:
        node = self.signer.node
        try:
            if run := node.runs.get(run_id):
                require_eligible_run(node, run)
        except NotAllowed as error:
            return error.message
        return "" if list_signers(node) else _NO_SIGNER

    async def request(self, run: RunId, claim: Cid, audience: str) -> IdentityToken:
        """Return a token from the first signer that provides one. Raise NotAllowed or TryLater on failure."""
        node, problems = self.signer.node, list[str]()
        request = SigningRequest(run=run, claim=claim, audience=audience, heads=node.log.heads)
        for member in sorted(list_signers(node), key=lambda member: member != node.me):
            try:
                reply = await self._ask(member, request)
            except (Unreachable, trio.BrokenResourceError, trio.TooSlowError) as error:
                log.info("a signer did not respond", signer=member, reason=str(error))
                reply = SigningReply(problem=f"it did not respond; {_UNAVAILABLE_HINT}")
            if reply.token:
                return IdentityToken(reply.token, reply.subject)
            if reply.is_denial:
                raise NotAllowed(reply.problem)
            problems.append(f"{node.members.get_name(member)}: {reply.problem}")
        raise TryLater(f"no signer can provide one ({'; '.join(problems)})" if problems else _NO_SIGNER)

    async def _ask(self, member: PeerId, request: SigningRequest) -> SigningReply:
        node = self.signer.node
        if member == node.me:
            return await self.signer.answer(member, request)
        if not node.members.is_online(member):
            return SigningReply(problem=f"it is offline; {_UNAVAILABLE_HINT}")
        with trio.fail_after(REPLY_S_MAX):
            async with self.streams.connect(member, SIGNER_SERVICE) as stream:
                await send_message(stream, request)
                return await receive_message(stream, SigningReply)
