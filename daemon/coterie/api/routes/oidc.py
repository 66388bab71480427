"""The routes that manage the signing of OpenID Connect tokens."""

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.responses import build_json_response, describe_response
from coterie.formats.request_fields import ShortString
from coterie.oidc.service import OidcService, OidcView


class SignerBody(bodies.NoBody):
    """The URL that tokens name as their issuer. If it is empty, the coterie keeps its issuer."""

    issuer: ShortString = ""


def build_oidc_router(oidc: OidcService) -> APIRouter:
    """Create the routes under /v1/oidc."""
    router = APIRouter(prefix="/v1/oidc", tags=["oidc"])

    @router.get("", **describe_response(OidcView))
    async def describe_oidc() -> Response:
        """Return the issuer, the signers' public keys, and the documents that verifiers read."""
        return build_json_response(oidc.describe())

    @router.get("/export", **describe_response(OidcView))
    async def export_oidc_keys() -> Response:
        """Catch up with a quorum of the voters, and return the documents that verifiers read."""
        return build_json_response(await oidc.export())

    @router.post("/enable", **describe_response(OidcView))
    async def enable_oidc(body: SignerBody) -> Response:
        """Make this machine a signer."""
        return build_json_response(await oidc.enable(body.issuer))

    @router.post("/rotate", **describe_response(OidcView))
    async def rotate_oidc_key() -> Response:
        """Sign with this machine's next key, and publish another."""
        return build_json_response(await oidc.rotate())

    @router.post("/disable", **describe_response(OidcView))
    async def disable_oidc() -> Response:
        """Delete this machine's keys."""
        return build_json_response(await oidc.disable())

    return router
