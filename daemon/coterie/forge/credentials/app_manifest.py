"""Creates a GitHub App from a manifest, so that its owner only has to confirm it in a browser.

Source: docs.github.com, "Registering a GitHub App from a manifest".
"""

import html
import json
import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.actions.runner.service.http import HttpRequest, Response, serve_connection
from coterie.forge.client.api import GitHubApi
from coterie.forge.hosts import Host
from coterie_protocols.errors import TryLater, UserError

CONFIRM_S_MAX: Final = 3600.0
"""GitHub requires the whole flow to end within an hour."""
NAME_CHARS_MAX: Final = 34
PERMISSIONS: Final = {
    **dict.fromkeys(("metadata", "actions_variables", "administration", "environments"), "read"),
    **dict.fromkeys(("actions", "checks", "contents", "deployments", "issues", "pull_requests", "statuses"), "write"),
}
"""What polling, reporting and migrating need, and the most that a job's token can get."""
_CODE: Final = re.compile(r"\w{1,200}", re.ASCII)


@dataclass(frozen=True, slots=True)
class CreatedApp:
    """A new App. It has access to nothing until its owner installs it at `install_url`."""

    id: str
    install_url: str
    private_key: str = field(repr=False)
    client_id: str = ""
    client_secret: str = field(default="", repr=False)


@dataclass(slots=True)
class ManifestFlow:
    """The flow for an App of `organization`, or else of the user. `api` needs no token.

    An App that `changes_rules` can change who provides a required check.
    """

    api: GitHubApi
    organization: str
    has_runners: bool
    callback_url: str = ""
    """Where GitHub sends people who sign in with the App, if they do."""
    changes_rules: bool = False
    _state: str = field(default_factory=lambda: secrets.token_urlsafe(24))
    _url: str = ""
    _outcome: CreatedApp | UserError | None = None

    async def run(self, port: int, announce: Callable[[str], None]) -> CreatedApp:
        """Serve the flow on a loopback port, and call `announce` with the URL to open. Raise UserError on failure."""
        try:
            (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
        except OSError as error:
            raise UserError(f"cannot listen on port {port}: {error.strerror}", "choose another --port") from None
        self._url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        announce(f"{self._url}/{self._state}")

        async def serve(stream: trio.SocketStream) -> None:
            await serve_connection(stream, self._handle)
            if self._outcome is not None:
                scope.cancel()

        with trio.move_on_after(CONFIRM_S_MAX) as scope:
            await trio.serve_listeners(serve, [listener])
        if not isinstance(self._outcome, CreatedApp):
            raise self._outcome or TryLater("the App was not confirmed within an hour", "run the command again")
        return self._outcome

    async def _handle(self, request: HttpRequest) -> Response:
        if secrets.compare_digest(request.path.encode(), f"/{self._state}".encode()):
            return Response(200, {"content-type": "text/html; charset=utf-8"}, self._render_form().encode())
        code, state = request.query.get("code", ""), request.query.get("state", "")
        is_expected = secrets.compare_digest(state.encode(), self._state.encode()) and self._outcome is None
        if not is_expected or not _CODE.fullmatch(code):
            return Response(404)
        try:
            with (await self.api.send("POST", f"/app-manifests/{code}/conversions")).read() as app:
                client = (str(app["client_id"]), str(app["client_secret"])) if self.callback_url else ()
                install_url = f"{app['html_url']}/installations/new"
                self._outcome = CreatedApp(str(app["id"]), install_url, str(app["pem"]), *client)
        except UserError as error:
            self._outcome = UserError(f"GitHub did not create the App: {error.message}", "run the command again")
            return Response(502, {"content-type": "text/plain", "connection": "close"}, error.message.encode())
        return Response(302, {"location": self._outcome.install_url, "connection": "close"})

    def _render_form(self) -> str:
        runner_scope = "organization_self_hosted_runners" if self.organization else "administration"
        manifest = {
            "name": f"coterie-{secrets.token_hex(3)}-{self.organization}"[:NAME_CHARS_MAX].rstrip("-"),
            "url": f"{self.api.host.web}/{self.organization}",
            "redirect_url": f"{self._url}/created",
            "public": False,
            **({"callback_urls": [self.callback_url]} if self.callback_url else {}),
            "default_permissions": PERMISSIONS
            | ({"members": "read"} if self.organization else {})
            | ({runner_scope: "write"} if self.has_runners else {})
            | ({"administration": "write"} if self.changes_rules else {}),
        }
        action = html.escape(f"{_get_settings_url(self.api.host, self.organization)}/apps/new?state={self._state}")
        return (
            f'<!doctype html><html lang="en"><title>Create a GitHub App</title><form method="post" action="{action}">'
            f'<input type="hidden" name="manifest" value="{html.escape(json.dumps(manifest))}">'
            "<button>Continue to GitHub</button></form><script>document.forms[0].submit()</script></html>"
        )


def _get_settings_url(host: Host, organization: str) -> str:
    return f"{host.web}/organizations/{organization}/settings" if organization else f"{host.web}/settings"
