"""Signs the tokens of jobs that run on any member, including this one.

A request names only an attempt and an audience. The token's lifetime starts before the signer catches up with the
voters, so a pause at any later step shortens the token instead of extending it.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog
import trio
from pydantic import BaseModel, Field

from coterie.actions.runner.plans import RunPlanCache
from coterie.cluster.oidc_signers import get_issuer, list_signers, read_keys
from coterie.features.oidc.claims import ClaimResolver, require_eligible_run
from coterie.features.oidc.keys import KeyFile
from coterie.features.oidc.read_barrier import ReadBarrier
from coterie.features.relay.handshake import receive_message, send_message
from coterie.node.interface import Node
from coterie.node.ports.relay import find_audience_problem
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.errors import BadMessage, NotAllowed, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.names import Cid, RunId
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord

SIGNER_SERVICE: Final = "oidc"
TOKEN_S: Final = 300
CLOCK_SKEW_S: Final = 60
"""How far a verifier's system clock may lag behind the signer's."""
SIGNING_S_MAX: Final = 30.0

log = structlog.get_logger(__name__)


class SigningRequest(BaseModel):
    """A request for the attempt that `claim` identifies. `heads` are the sender's, and cover its claim and grant."""

    run: RunId
    claim: Cid
    audience: str
    heads: tuple[Cid, ...] = ()


class SigningReply(BaseModel):
    """A token with its subject, or the `problem`. If that `is_denial`, every other signer would refuse too."""

    token: str = Field(default="", repr=False)
    subject: str = ""
    problem: str = ""
    is_denial: bool = False


@dataclass(frozen=True, slots=True)
class Signer:
    """The signer of this member. `wall_ms` returns Unix milliseconds."""

    node: Node
    keys: KeyFile
    barrier: ReadBarrier
    resolver: ClaimResolver
    plans: RunPlanCache
    blob_fetcher: BlobFetcher
    wall_ms: Callable[[], int]

    async def handle_stream(self, member: PeerId, stream: trio.abc.Stream) -> None:
        with trio.fail_after(SIGNING_S_MAX):
            request = await receive_message(stream, SigningRequest)
        await send_message(stream, await self.answer(member, request))

    async def answer(self, member: PeerId, request: SigningRequest) -> SigningReply:
        """Answer a request of `member`, whose identity the caller has authenticated."""
        try:
            with trio.move_on_after(SIGNING_S_MAX):
                return await self._sign(member, request)
            return SigningReply(problem="it has not received the job's events and plan in time")
        except UserError as error:
            problem = f"{error.message}; {error.hint}" if error.hint else error.message
            return SigningReply(problem=problem, is_denial=isinstance(error, NotAllowed))
        except BadMessage as error:
            return SigningReply(problem=f"cannot read the plan: {error}")

    async def _sign(self, member: PeerId, request: SigningRequest) -> SigningReply:
        node = self.node
        if problem := find_audience_problem(request.audience):
            raise NotAllowed(problem)
        await self.node.wait_for_events(request.heads)
        run, claim = self._find_attempt(member, request)
        require_eligible_run(node, run)  # before this machine downloads anything for the run
        task = node.runs.describe_attempt(run, claim)
        outputs = (output.blob for need in task.needs.values() for output in need.kept.values())
        await self.blob_fetcher.require(tuple({task.plan, *outputs}), (task.submitter, member), member=task.submitter)

        issued_s = self.wall_ms() // 1000
        await self.barrier.wait()
        if node.me not in list_signers(node):
            raise UserError("it is no longer a signer")
        planned = self.plans.read(task.plan).submission
        described = self.resolver.resolve(*self._find_attempt(member, request), planned, self.wall_ms())
        claims: dict[str, str | int] = {
            **described,
            "iss": get_issuer(node),
            "aud": request.audience or described["aud"],
            "jti": secrets.token_hex(16),
            "iat": issued_s,
            "nbf": issued_s - CLOCK_SKEW_S,
            "exp": issued_s + TOKEN_S,
        }
        token = self.keys.sign(claims, read_keys(node, node.me)["active"].modulus)
        details = {name: claims[name] for name in ("sub", "aud", "jti")}
        log.info("signed an OpenID Connect token", run=run.id, task=task.task, member=member, **details)
        return SigningReply(token=token, subject=described["sub"])

    def _find_attempt(self, member: PeerId, request: SigningRequest) -> tuple[Run, ClaimRecord]:
        runs = self.node.runs
        run = runs.get(request.run)
        claim = run and runs.find_held_claim(run, request.claim, member)
        if not run or not claim:
            raise NotAllowed("its attempt is not running on this machine")
        return run, claim
