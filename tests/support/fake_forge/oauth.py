"""The OAuth authorization code flow of a fake forge.

Sources: docs.github.com, "Authorizing OAuth apps", "Troubleshooting OAuth app access token request errors" and
"Generating a user access token for a GitHub App"; and `routers/web/auth/oauth.go` in Forgejo's source.
"""

import base64
import hashlib
import secrets
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, urlencode

from support.fake_forge.forge import Reply, Route, RouteCall, make_json_reply

GITHUB_CODE_S = 600


@dataclass
class OAuthApp:
    """A registered application. `login` is the user of the browser, who consents unless it is empty.

    An application without a `secret` is a public client, which GitHub does not have.
    """

    client_id: str
    secret: str
    redirect_url: str
    login: str = ""
    is_github_app: bool = False
    _codes: dict[str, tuple[dict[str, str], str, float]] = field(default_factory=dict)
    _logins: dict[str, str] = field(default_factory=dict)

    @property
    def routes(self) -> dict[str, Route]:
        return {
            "GET /login/oauth/authorize": self._authorize,
            "POST /login/oauth/access_token": self._issue_token,
            "GET /user": self._get_user,
        }

    def _authorize(self, call: RouteCall) -> Reply:
        query, is_github = call.query, call.forge.kind == "github"
        if (query.get("client_id"), query.get("redirect_uri")) != (self.client_id, self.redirect_url):
            return Reply(400)
        if query.get("code_challenge_method") != "S256" or len(query.get("code_challenge", "")) != 43:
            result = {"error": "invalid_request"}  # stricter than the forges, where PKCE is optional with a secret
        elif not is_github and query.get("response_type") != "code":
            result = {"error": "unsupported_response_type"}
        elif not self.login:
            result = {"error": "access_denied"}
        else:
            result = {"code": secrets.token_hex(10)}
            self._codes[result["code"]] = query, self.login, call.forge.clock()
        location = f"{self.redirect_url}?{urlencode(result | {'state': query.get('state', '')})}"
        return Reply(302 if is_github else 303, {"Location": location})

    def _issue_token(self, call: RouteCall) -> Reply:
        """GitHub reports errors with status 200, and sends JSON only on request. Forgejo uses status 400."""
        form, is_github = dict(parse_qsl(call.request.body.decode())), call.forge.kind == "github"
        query, login, issued_at = self._codes.pop(form.get("code", ""), ({}, "", 0.0))
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form.get("code_verifier", "").encode()).digest())
        is_expired = is_github and call.forge.clock() > issued_at + GITHUB_CODE_S
        is_authenticated = form.get("client_secret") == self.secret or not (self.secret or is_github)
        result: dict[str, object]
        if not is_github and form.get("grant_type") != "authorization_code":
            result = {"error": "unsupported_grant_type"}
        elif form.get("client_id") != self.client_id or not is_authenticated:
            result = {"error": "incorrect_client_credentials" if is_github else "unauthorized_client"}
        elif form.get("redirect_uri") != self.redirect_url:
            result = {"error": "redirect_uri_mismatch" if is_github else "unauthorized_client"}
        elif is_expired or query.get("code_challenge") != challenge.decode().rstrip("="):
            result = {"error": "bad_verification_code" if is_github else "unauthorized_client"}
        else:
            token = f"{'ghu' if self.is_github_app else 'gho'}_{secrets.token_hex(18)}"
            call.forge.tokens.add(token)
            self._logins[token] = login
            result = {"access_token": token, "token_type": "bearer"}
            if is_github:  # an App has permissions instead of scopes
                result["scope"] = "" if self.is_github_app else query.get("scope", "")
            if self.is_github_app or not is_github:
                result |= {"expires_in": 28800 if is_github else 3600, "refresh_token": secrets.token_hex(18)}
        if is_github and call.request.headers.get("accept") != "application/json":
            return Reply(200, {"Content-Type": "application/x-www-form-urlencoded"}, (urlencode(result).encode(),))
        return make_json_reply(result, 400 if "error" in result and not is_github else 200)

    def _get_user(self, call: RouteCall) -> Reply:
        login = self._logins[call.token]
        user = {"login": login, "id": call.forge.state.accounts[login]}
        is_github = call.forge.kind == "github"
        return make_json_reply(call.forge.description.fill_required("private-user", user) if is_github else user)
