"""GitHub Apps: their keys, the JSON Web Tokens that they sign, and their creation from a manifest."""

import base64
import json
from typing import TYPE_CHECKING
from urllib.parse import parse_qs, urlencode

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256

from coterie.forge.credentials.app_key import AppKey
from support.fake_web_server import Reply

if TYPE_CHECKING:
    from support.fake_forge.forge import FakeForge, RouteCall

FIRST_APP_ID = 100
JWT_S_MAX = 600


def create_app(forge: "FakeForge") -> AppKey:
    """Register an App, and return its ID and key. The key is short, because generating one takes time."""
    id_, key = str(FIRST_APP_ID + len(forge.apps)), rsa.generate_private_key(65537, 1024)
    forge.apps[id_] = AppKey(id_, key, lambda: int(forge.clock() * 1000), forge.url)
    return forge.apps[id_]


def find_jwt_problem(forge: "FakeForge", token: str) -> str:
    """Source: docs.github.com, "Generating a JSON Web Token (JWT) for a GitHub App"."""
    try:
        header, claims, signature = (base64.urlsafe_b64decode(f"{part}==") for part in token.split("."))
        fields, now = json.loads(claims), forge.clock()
        if json.loads(header)["alg"] != "RS256":
            return "The token must be signed with RS256"
        key = forge.apps[str(fields["iss"])].key.public_key()
        key.verify(signature, token.rpartition(".")[0].encode(), padding.PKCS1v15(), SHA256())
        if not fields["iat"] <= now < fields["exp"] <= now + JWT_S_MAX:
            return "The token must be issued in the past, and expire within ten minutes"
    except (ValueError, KeyError, TypeError, InvalidSignature):
        return "A JSON web token could not be decoded"
    return ""


def confirm_manifest(call: "RouteCall") -> Reply:
    """Source: docs.github.com, "Registering a GitHub App from a manifest". The fake asks for no confirmation."""
    manifest = json.loads(parse_qs(call.request.body.decode())["manifest"][0])
    call.forge.app_permissions = manifest["default_permissions"]
    query = urlencode({"code": create_app(call.forge).id, "state": call.query["state"]})
    return Reply(302, {"Location": f"{manifest['redirect_url']}?{query}"})


def convert_manifest(call: "RouteCall") -> Reply:
    if (app := call.forge.apps.get(call.parameters["code"])) is None:
        return Reply(404)
    document = {"id": int(app.id), "pem": app.export_key(), "html_url": f"{call.forge.url}/apps/coterie"}
    document |= {"client_id": f"Iv1.{app.id}", "client_secret": f"secret-{app.id}"}
    return Reply(201, {"Content-Type": "application/json"}, (json.dumps(document).encode(),))


ROUTES = {
    "POST /settings/apps/new": confirm_manifest,
    "POST /organizations/{org}/settings/apps/new": confirm_manifest,
    "POST /app-manifests/{code}/conversions": convert_manifest,
    "GET /apps/coterie/installations/new": lambda _: Reply(200, {}, (b"The App is installed.",)),
}
