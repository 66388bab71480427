"""The releases, as the list of members names them, that lack what commands and maps need."""

from typing import Final

OLDER_RELEASES: Final = frozenset({"", "0.1", "0.2", "0.3", "0.4", "0.5"})
RELEASES_WITHOUT_QUEUE: Final = OLDER_RELEASES | {"0.6"}
