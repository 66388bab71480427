"""An environment in which git has none of the user's credentials, but still uses the user's proxy and CAs."""

import os
from typing import Final

from coterie.source.git.git_command import QUERY_S_MAX, git
from coterie.source.git.git_view import LOCAL_CONFIG_ONLY_ENV

_VARIABLES: Final = frozenset(
    (
        *("PATH", "TMPDIR", "LD_LIBRARY_PATH", "GIT_EXEC_PATH"),
        *("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY", "GIT_HTTP_PROXY_AUTHMETHOD"),
        *("GIT_SSL_CAINFO", "GIT_SSL_CAPATH", "GIT_SSL_NO_VERIFY", "SSL_CERT_FILE", "SSL_CERT_DIR", "CURL_CA_BUNDLE"),
    )
)
_HTTP_SETTINGS: Final = frozenset(
    ("proxy", "proxyauthmethod", "proxysslcainfo", "sslcainfo", "sslcapath", "sslverify", "sslbackend", "version")
)
_PROTOCOLS: Final = "https:http:git:file"
"""SSH is missing because it always authenticates."""


async def build_anonymous_environment() -> dict[str, str]:
    """Return the variables that replace the daemon's own. Raise GitFailed if the configuration is unreadable.

    They omit credential helpers, `.netrc`, extra headers, cookies, client certificates, URL rewrites and SSH agents.
    """
    env = {name: value for name, value in os.environ.items() if name.upper() in _VARIABLES}
    kept = _select_settings(await git("config", "--null", "--list", timeout_s=QUERY_S_MAX))
    for index, (key, value) in enumerate(kept):
        env |= {f"GIT_CONFIG_KEY_{index}": key, f"GIT_CONFIG_VALUE_{index}": value}
    # Without HOME, curl would look for `.netrc` in the home directory of the account.
    isolation = {**LOCAL_CONFIG_ONLY_ENV, "HOME": os.devnull, "GIT_ALLOW_PROTOCOL": _PROTOCOLS}
    return {**env, **isolation, "GIT_CONFIG_COUNT": str(len(kept))}


def build_authorization_environment(authorization: str) -> dict[str, str]:
    """Return the variables with which git sends this header, if there is one, to the given URL and to no other."""
    parameters = f"'http.followRedirects=false' 'http.extraHeader=Authorization: {authorization}'"
    return {"GIT_CONFIG_PARAMETERS": parameters} if authorization else {}


def _select_settings(listing: str) -> list[tuple[str, str]]:
    """Return the connection settings in git's configuration, with `~` expanded while HOME is still the user's."""
    entries = (entry.partition("\n") for entry in listing.split("\0"))
    return [
        (key, os.path.expanduser(value) if has_value else "true")
        for key, has_value, value in entries
        if key.startswith("http.") and key.rpartition(".")[2] in _HTTP_SETTINGS
    ]
