"""The daemon's log on standard error: colored on a terminal, key=value lines otherwise, or JSON if configured.

Coterie's structlog events and library records share one handler, so the same format, level and secret redaction apply
to both. Call `configure_log` after importing libp2p: that import removes the handlers of the `libp2p` logger and raises
the level of other loggers.
"""

import logging  # noqa: TID251 - routes structlog and library records to one handler
import os
import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, TextIO

import structlog
from structlog.typing import EventDict, Processor, WrappedLogger

from coterie.formats.humanize import truncate
from coterie.formats.lines import CONTROL_CHARACTERS
from coterie.formats.secret_url import redact_user_info
from coterie.system.disk import translate_disk_errors
from coterie_protocols.clock.genesis_and_join import TOKEN_PREFIX
from coterie_protocols.membership.invitation import INVITATION_PREFIX

Level = Literal["debug", "info", "warning", "error"]
Format = Literal["auto", "json", "console"]

REDACTED: Final = "[hidden]"
FILE_BYTES_MAX: Final = 16 * 1024**2
VALUE_CHARS_MAX: Final = 4096
SECRET_KEYS: Final = frozenset({"authorization", "passphrase", "password", "private_key", "secret", "seed", "token"})
NOISY_LOGGERS: Final = ("libp2p", "hypercorn.access", "multiaddr", "async_service", "zeroconf", "aioquic", "quic")
_TOKEN = re.compile(rf"{re.escape(TOKEN_PREFIX)}[A-Za-z0-9_-]+|{INVITATION_PREFIX}[A-Za-z0-9]+")
_CONTROL = re.compile(CONTROL_CHARACTERS)
_URL = re.compile(r"^\w+://.*|(?<!\S)\S*://\S*")
"""A URL in a sentence ends at a space. One that starts a value may have a space in its password."""
_PRIORITIES: Final = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))


def configure_log(
    level: Level,
    format_: Format,
    stream: TextIO | None = None,
    environ: Mapping[str, str] = os.environ,
    file: Path | None = None,
) -> None:
    """Send this process's log records at `level` and above to `stream` (default: stderr). Safe to call again.

    With `file`, stderr is redirected to that file, which is rotated.
    """
    out = sys.stderr if stream is None else stream
    handler = logging.StreamHandler(out) if file is None else _RotatingStderrHandler(file)
    journal = _is_journal(out, environ)
    shared = _build_shared_processors(journal)
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *shared,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=False,
    )
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=shared, processors=_build_render_processors(format_, out)
    )
    handler.setFormatter(_JournalFormatter(formatter) if journal else formatter)
    if level != "debug":
        handler.addFilter(_is_named)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    _quiet_libraries(level)


def use_program_log() -> None:
    """Send records to the `logging` handlers of the program that imported Coterie, unless structlog is configured."""
    if not structlog.is_configured():
        structlog.configure(
            processors=[
                structlog.stdlib.filter_by_level,
                structlog.processors.format_exc_info,
                hide_secrets,
                structlog.processors.LogfmtRenderer(key_order=["event"]),
            ],
            logger_factory=structlog.stdlib.LoggerFactory(),
            wrapper_class=structlog.stdlib.BoundLogger,
        )


def _build_shared_processors(journal: bool) -> list[Processor]:
    """Return the processors that apply to all records. The journal adds its own timestamps."""
    processors: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.processors.format_exc_info,
        hide_secrets,
    ]
    if not journal:
        processors.insert(0, structlog.processors.TimeStamper(fmt="iso", utc=True))
    return processors


def _build_render_processors(format_: Format, out: TextIO) -> list[Processor]:
    """Return the processors that render a record as a line."""
    renderer: Processor
    if format_ == "json":
        renderer = structlog.processors.JSONRenderer(ensure_ascii=False)
    elif format_ == "console" or (format_ == "auto" and out.isatty()):
        renderer = structlog.dev.ConsoleRenderer(colors=out.isatty(), sort_keys=False)
    else:
        renderer = structlog.processors.LogfmtRenderer(
            key_order=["timestamp", "level", "logger", "event"], drop_missing=True, bool_as_flag=False
        )
    return [structlog.stdlib.ProcessorFormatter.remove_processors_meta, renderer]


class _RotatingStderrHandler(logging.Handler):
    """Redirects stderr to a file, so that it also receives crash reports. Keeps one older file, named FILE.1."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._path = path
        with translate_disk_errors(path):
            self._redirect()

    def _redirect(self) -> None:
        file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.dup2(file, sys.stderr.fileno())
        os.close(file)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if os.fstat(sys.stderr.fileno()).st_size > FILE_BYTES_MAX:
                with suppress(FileNotFoundError):  # someone deleted the file
                    os.replace(self._path, f"{self._path}.1")
                self._redirect()
            sys.stderr.write(f"{self.format(record)}\n")
        except OSError:
            self.handleError(record)


class _JournalFormatter(logging.Formatter):
    """Prefixes each record with its sd-daemon(3) priority, so that `journalctl -p warning` works."""

    def __init__(self, inner: logging.Formatter) -> None:
        super().__init__()
        self._inner = inner

    def format(self, record: logging.LogRecord) -> str:
        priority = next((number for min_level, number in _PRIORITIES if record.levelno >= min_level), 7)
        return f"<{priority}>{self._inner.format(record)}"


def _is_named(record: logging.LogRecord) -> bool:
    """Filter out root logger records. Only py-libp2p logs there, and its messages are noise."""
    return record.name != "root"


def _is_journal(out: TextIO, environ: Mapping[str, str]) -> bool:
    """Return whether `out` is the journal. JOURNAL_STREAM holds that stream's device and inode (systemd.exec(5))."""
    journal_stream = environ.get("JOURNAL_STREAM")
    if not journal_stream:
        return False
    try:
        file_stat = os.fstat(out.fileno())
    except (OSError, ValueError):
        return False
    return journal_stream == f"{file_stat.st_dev}:{file_stat.st_ino}"


def hide_secrets(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Redact secrets in a log event, and escape control characters.

    The secrets are the values of keys that match SECRET_KEYS, and invitation tokens and URL logins in any string.
    """
    for key, value in event.items():
        if (key in SECRET_KEYS or key.rsplit("_", 1)[-1] in SECRET_KEYS) and value is not None:
            event[key] = REDACTED
        elif isinstance(value, str):
            event[key] = _sanitize(value, VALUE_CHARS_MAX if key != "exception" else 16 * VALUE_CHARS_MAX)
    return event


def _sanitize(text: str, chars_max: int) -> str:
    text = _URL.sub(lambda match: redact_user_info(match[0]), text)
    truncated = truncate(_TOKEN.sub(REDACTED, text), chars_max)
    return _CONTROL.sub(lambda match: (r"\x%02x" if match[0] <= "\xff" else r"\u%04x") % ord(match[0]), truncated)


def _quiet_libraries(level: Level) -> None:
    """Silence noisy libraries except at debug level. py-libp2p logs routine events, like failed dials, as errors."""
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.split(".")[0] in NOISY_LOGGERS and isinstance(logger, logging.Logger):
            logger.setLevel(logging.NOTSET)
            logger.handlers.clear()
            logger.propagate = True
    for name in NOISY_LOGGERS:
        logging.getLogger(name).setLevel(logging.DEBUG if level == "debug" else logging.CRITICAL)
    logging.getLogger("httpx").setLevel(logging.INFO if level == "debug" else logging.WARNING)  # logs every request
