"""The routes that manage the signing of OpenID Connect tokens."""

from coterie.api import bodies
from coterie.api.routing import Routes
from coterie.features.oidc.service import OidcService, OidcView
from coterie.formats.request_fields import ShortString


class SignerBody(bodies.NoBody):
    """The URL that tokens name as their issuer. If it is empty, the coterie keeps its issuer."""

    issuer: ShortString = ""


def add_oidc_routes(routes: Routes, oidc: OidcService) -> None:
    @routes.get("/v1/oidc", tags=["oidc"])
    async def describe_oidc() -> OidcView:
        """Return the issuer, the signers' public keys, and the documents that verifiers read."""
        return oidc.describe()

    @routes.get("/v1/oidc/export", tags=["oidc"])
    async def export_oidc_keys() -> OidcView:
        """Catch up with a quorum of the voters, and return the documents that verifiers read."""
        return await oidc.export()

    @routes.post("/v1/oidc/enable", tags=["oidc"])
    async def enable_oidc(body: SignerBody) -> OidcView:
        """Make this machine a signer."""
        return await oidc.enable(body.issuer)

    @routes.post("/v1/oidc/rotate", tags=["oidc"])
    async def rotate_oidc_key() -> OidcView:
        """Sign with this machine's next key, and publish another."""
        return await oidc.rotate()

    @routes.post("/v1/oidc/disable", tags=["oidc"])
    async def disable_oidc() -> OidcView:
        """Delete this machine's keys."""
        return await oidc.disable()
