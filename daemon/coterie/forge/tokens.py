"""Finds the token for a host where GitHub's own tools look for it. It is never stored, and shows only its end."""

import hashlib
import re
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import trio

from coterie.forge.hosts import Host
from coterie_protocols.errors import UserError

GH_S_MAX: Final = 10.0
"""The time for GitHub's own program to look for its token."""
HOST_PREFIX: Final = "COTERIE_TOKEN_"
"""`COTERIE_TOKEN_git_example_org` is for that host alone, so that several can be asked."""
_TOKEN: Final = re.compile(r"[!-~]+")
_GITHUB: Final = ("GH_TOKEN", "GITHUB_TOKEN")
_ENTERPRISE: Final = ("GH_ENTERPRISE_TOKEN", "GITHUB_ENTERPRISE_TOKEN")
_OTHERS: Final = {"gitea": ("GITEA_TOKEN",), "forgejo": ("FORGEJO_TOKEN",)}


@dataclass(frozen=True, slots=True, repr=False)
class Token:
    """A secret, and where it came from."""

    value: str
    source: str

    def __repr__(self) -> str:
        return f"Token(…{self.value[-4:] if len(self.value) >= 20 else ''}, {self.source})"

    @property
    def digest(self) -> str:
        """Tells tokens apart without telling them."""
        return hashlib.sha256(self.value.encode()).hexdigest()

    def hidden_in(self, text: str) -> str:
        """The text without the token."""
        return text.replace(self.value, "***")


def token_variables(host: Host) -> tuple[str, ...]:
    """The variables that may hold the token for a host, the first that is set counts."""
    own = HOST_PREFIX + re.sub(r"[^A-Za-z0-9]", "_", host.name)
    if host.kind != "github":
        return own, *_OTHERS[host.kind]
    return own, *(_GITHUB if host.name == "github.com" or host.name.endswith(".ghe.com") else _ENTERPRISE)


async def find_token(host: Host, environment: Mapping[str, str]) -> Token | None:
    """The token of the environment, else that of `gh auth token`; None without one. Raises UserError for an odd one."""
    for name in token_variables(host):
        if value := environment.get(name, "").strip():
            if not _TOKEN.fullmatch(value):  # an error of the HTTP library would show it
                raise UserError(f"{name} holds no token: there are blanks or odd characters in it", "copy it anew")
            return Token(value, name)
    if host.kind != "github":
        return None
    value = await trio.to_thread.run_sync(token_of_gh, host.name, abandon_on_cancel=True)
    return Token(value, "gh auth token") if value else None


def token_of_gh(hostname: str = "") -> str:
    """The token with which GitHub's program `gh` is logged in here; empty without one. Blocks."""
    program = shutil.which("gh")
    if program is None:
        return ""
    command = [program, "auth", "token", *(["--hostname", hostname] if hostname else [])]
    try:
        told = subprocess.run(command, capture_output=True, text=True, timeout=GH_S_MAX, stdin=subprocess.DEVNULL)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return told.stdout.partition("\n")[0].strip() if told.returncode == 0 else ""
