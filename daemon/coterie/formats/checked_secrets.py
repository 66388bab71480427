"""Says which secrets a command or a map must not let out. Every job imports this module, so it must load quickly."""

import json
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.secret_finder import SecretFinder

CHECKED_VARIABLE: Final = "COTERIE_CHECKED_SECRETS"
"""A variable of the job, which is missing if nothing is to be checked."""
CHECKED_FILE_BYTES_MAX: Final = 1024**2
_CREDENTIAL_NAME: Final = "KEY|TOKEN|SECRET|PASS"
_URL_WITH_PASSWORD: Final = r"://[^/:\s]*:[^/\s]+@"


class CheckedSecrets(NamedTuple):
    """The variables whose values no result may contain, and the machine that may read a result which does."""

    names: Sequence[str]
    submitter: str

    def encode(self) -> str:
        return json.dumps(self._asdict())

    @classmethod
    def read(cls, variables: Mapping[str, str]) -> "CheckedSecrets | None":
        """Raise UserError, because any workflow can set the variable."""
        if CHECKED_VARIABLE not in variables:
            return None
        try:
            fields = json.loads(variables[CHECKED_VARIABLE])
            return cls(list(map(str, fields["names"])), str(fields["submitter"]))
        except (KeyError, TypeError, ValueError, RecursionError):
            raise UserError(f"${CHECKED_VARIABLE} is malformed", "leave that variable to Coterie") from None

    def create_finder(self, variables: Mapping[str, str]) -> "SecretFinder":
        from coterie.formats.secret_finder import SecretFinder  # slow to import

        return SecretFinder({name: variables.get(name, "") for name in self.names})


def is_credential(name: str, value: str) -> bool:
    """Tell the credentials in a file such as `.env` from its settings, such as `HOST=localhost`."""
    return bool(re.search(_CREDENTIAL_NAME, name.upper()) or re.search(_URL_WITH_PASSWORD, value))
