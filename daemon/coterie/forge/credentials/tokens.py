"""Lookup of forge tokens in the same places as GitHub's own tools.

Only the last characters of a token are ever displayed.
"""

import base64
import hashlib
import re
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlencode

import trio

from coterie.forge.client.responses import APP_SOURCE
from coterie.forge.hosts import Host
from coterie_protocols.errors import UserError

GH_S_MAX: Final = 10.0
"""The timeout for `gh auth token`."""
HOST_PREFIX: Final = "COTERIE_TOKEN_"
"""The prefix of per-host variables such as `COTERIE_TOKEN_git_example_org`, which allow using several hosts."""
_TOKEN_FORM: Final = "/settings/personal-access-tokens/new"
_REFUSAL: Final = re.compile("Bad credentials|not accessible by personal access token|lacks (?:a permission|the scope)")
_TOKEN: Final = re.compile(r"[!-~]+")


@dataclass(frozen=True, slots=True, repr=False)
class Token:
    """An API token and a description of its source. `refused` is set once the forge has answered it with 401 or 403."""

    value: str
    source: str
    refused: trio.Event = field(default_factory=trio.Event, compare=False)

    def __repr__(self) -> str:
        return f"Token(…{self.value[-4:] if len(self.value) >= 20 else ''}, {self.source})"

    @property
    def digest(self) -> str:
        """A hash that identifies the token without revealing it."""
        return hashlib.sha256(self.value.encode()).hexdigest()

    def redact(self, text: str) -> str:
        """Return `text` with the token masked."""
        return text.replace(self.value, "***")


def list_token_variables(host: Host) -> tuple[str, ...]:
    """Return the environment variables that may hold a host's token, in order of precedence."""
    host_variable = HOST_PREFIX + re.sub(r"[^A-Za-z0-9]", "_", host.name)
    is_cloud = host.name == "github.com" or host.name.endswith(".ghe.com")
    return host_variable, *(host.dialect.token_variables if is_cloud else host.dialect.self_hosted_token_variables)


def build_token_url(server_url: str, full_name: str, *, administration: str = "read") -> str:
    """Return GitHub's form for a fine-grained token, filled in with what polling, reporting and migrating need."""
    fields = {"name": "Coterie", "target_name": full_name.partition("/")[0], "expires_in": "366"}
    fields |= dict.fromkeys(("actions", "contents", "pull_requests", "statuses"), "write")
    fields |= {"actions_variables": "read", "administration": administration, "environments": "read"}
    return f"{server_url}{_TOKEN_FORM}?{urlencode(fields)}"


def format_token_advice(server_url: str, full_name: str) -> str:
    return f"to create a token with the right permissions: {build_token_url(server_url, full_name)}"


def needs_new_token(problem: str) -> bool:
    """Return whether GitHub has refused a personal token, and the text of the error has no link to the form yet.

    Members share their errors as notes, which have no status and are too short for the link.
    """
    return _REFUSAL.search(problem) is not None and APP_SOURCE not in problem and _TOKEN_FORM not in problem


def parse_token(value: str, source: str) -> Token:
    """Raise UserError if a token is malformed. The HTTP library's error would reveal its value."""
    if not _TOKEN.fullmatch(value):
        raise UserError(
            f"the token from {source} is not valid: it contains whitespace or invalid characters",
            "copy the token again",
        )
    return Token(value, source)


async def find_token(host: Host, environment: Mapping[str, str]) -> Token | None:
    """Return a token from the environment or `gh auth token`, or None. Raise UserError if a variable is malformed."""
    for name in list_token_variables(host):
        if value := environment.get(name, "").strip():
            return parse_token(value, name)
    if not host.dialect.has_gh_login:
        return None
    value = await trio.to_thread.run_sync(read_gh_token, host.name, abandon_on_cancel=True)
    return Token(value, "gh auth token") if value else None


def read_gh_token(hostname: str = "") -> str:
    """Return the token of the GitHub CLI, or an empty string if it is not logged in. This call blocks."""
    program = shutil.which("gh")
    if program is None:
        return ""
    command = [program, "auth", "token", *(["--hostname", hostname] if hostname else [])]
    try:
        process = subprocess.run(command, capture_output=True, text=True, timeout=GH_S_MAX, stdin=subprocess.DEVNULL)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return process.stdout.partition("\n")[0].strip() if process.returncode == 0 else ""


def build_git_authorization(host: Host, token: Token | None) -> str:
    """Return the Authorization header for git requests to a forge, or an empty string without a token."""
    if token is None:
        return ""
    pair = host.dialect.git_credentials.format(token=token.value)
    return f"Basic {base64.b64encode(pair.encode()).decode()}"
