"""The OAuth 2.0 authorization code flow with PKCE. GitHub, Gitea and Forgejo have the same endpoints.

The access token only identifies the person. It is neither stored nor sent to the browser.
"""

from dataclasses import dataclass, field
from typing import Final

import httpx

from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.client.responses import ForgeUnreachable
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host, detect_forge
from coterie.forge.permissions import parse_person
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import UserError

_SCOPE: Final = "read:user"
_FORM_HEADERS: Final = {"accept": "application/json", "content-type": "application/x-www-form-urlencoded"}


@dataclass(frozen=True, slots=True)
class OAuthClient:
    """An application that is registered on the forge `host`. A public client has no secret."""

    host: Host
    client_id: str
    client_secret: str = field(repr=False)
    redirect_url: str

    def build_authorization_url(self, state: str, verifier: str) -> str:
        from oauthlib.oauth2 import WebApplicationClient  # slow to import, and most daemons never need it

        client = WebApplicationClient(self.client_id)
        url: str = client.prepare_request_uri(
            "https://forge",  # oauthlib refuses the plain HTTP of a forge in a private network
            self.redirect_url,
            _SCOPE,
            state,
            client.create_code_challenge(verifier, "S256"),
            "S256",
        )
        return f"{self.host.web}/login/oauth/authorize?{url.partition('?')[2]}"

    async def identify(self, code: str, verifier: str) -> Person:
        """Redeem an authorization code, and return whose it is. Raise UserError on failure."""
        from oauthlib.oauth2 import OAuth2Error, WebApplicationClient

        client = WebApplicationClient(self.client_id)
        body = client.prepare_request_body(
            code, self.redirect_url, code_verifier=verifier, client_secret=self.client_secret or None
        )
        async with http_client() as http:
            try:
                url = f"{self.host.web}/login/oauth/access_token"
                response = await http.post(url, content=body, headers=_FORM_HEADERS)
                token = Token(str(client.parse_request_body_response(response.text)["access_token"]), "the sign-in")
            except httpx.RequestError as error:
                raise ForgeUnreachable(self.host.web, error) from error
            except (OAuth2Error, ValueError, TypeError) as error:
                hint = "check `client_id` and the client secret in `run_links.sign_in`"
                raise UserError(f"{self.host.name} issued no access token: {error}", hint) from None
            host = await detect_forge(self.host, http)
            with (await GitHubApi(host, token, http).get("/user")).read() as user:
                return parse_person(host, user)
