"""Validate the names and sizes of secrets and configuration variables.

Source: docs.github.com, "Secrets reference" and "Variables reference".
"""

import re
from typing import Final

from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import UserError

VALUE_BYTES_MAX: Final = 48 * 1024
ENVIRONMENT_CHARS_MAX: Final = 255
TOKEN_NAME: Final = "GITHUB_TOKEN"
"""The secret that GitHub generates automatically. In Coterie, the user supplies it if steps need to call GitHub."""
FORGE_TOKEN_NAMES: Final = frozenset(name for dialect in DIALECTS.values() for name in dialect.token_aliases)
"""The secrets that are the job's token on some forges, and ordinary secrets elsewhere."""
DEPENDABOT_SCOPE: Final = "@dependabot"
"""Takes the place of the environment in a shared secret that only Dependabot's runs receive."""
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_NAME_CHARS_MAX: Final = 255


class BadValue(UserError):
    """A secret or variable with an invalid name or size."""

    code = "bad-value"


def list_token_names(host_type: str) -> frozenset[str]:
    """Return the secrets under which a forge provides the token of a job."""
    return frozenset((TOKEN_NAME, *(DIALECTS[host_type].token_aliases if host_type in DIALECTS else ())))


def validate_name(name: str) -> str:
    """Return the name in upper case, since names are case-insensitive. Raise BadValue if it is invalid."""
    if not _NAME.fullmatch(name) or len(name) > _NAME_CHARS_MAX:
        raise BadValue(
            f"{name[:80]!r} is not a valid secret or variable name",
            "use only letters, digits and underscores, and do not start with a digit",
        )
    if name.upper().startswith("GITHUB_") and name.upper() != TOKEN_NAME:
        raise BadValue(f"{name!r} starts with GITHUB_, which is reserved by GitHub", "choose another name")
    return name.upper()


def validate_value(name: str, value: str) -> str:
    """Return the value, or raise BadValue if it is too large. The error message never includes the value."""
    size = len(value.encode("utf-8", "surrogatepass"))
    if size > VALUE_BYTES_MAX:
        hint = "store large files encrypted in the source tree, and store only the key as a secret"
        raise BadValue(f"the value of {name} is {size} bytes; the limit is {VALUE_BYTES_MAX}", hint)
    return value


def validate_environment(environment: str) -> str:
    """Return the name of a deployment environment in lower case. Raise BadValue if it is invalid.

    The empty name applies to all jobs.
    """
    if len(environment) > ENVIRONMENT_CHARS_MAX or not environment.isprintable():
        raise BadValue(
            f"{environment[:80]!r} is not a valid environment name",
            "use a shorter name that contains only printable characters",
        )
    return environment.strip().lower()
