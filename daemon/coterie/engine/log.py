"""The engine's logger."""

# The engine runs inside users' programs, which configure the standard library's logging. structlog is not used here:
# it prints to stdout until it is configured, and it would slow down the import. `engine.service` runs only in the
# daemon and uses structlog.
import logging  # noqa: TID251

log = logging.getLogger("coterie.engine")
