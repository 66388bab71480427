"""Masks the secrets in a job's log."""

from coterie.formats.log_file import split_long_text
from coterie.formats.masker import Masker
from coterie.node.ports.tasks import LogWriter

__all__ = ["MaskedLog", "Masker"]


class MaskedLog:
    """Masks secrets in every line that is written to a log (ports.tasks.LogWriter)."""

    def __init__(self, log: LogWriter, masker: Masker) -> None:
        self._log = log
        self._masker = masker
        self.line_count = 0
        """The number of lines in the log. They are counted here because masking can change where a long line splits."""

    def handle_line(self, text: str) -> None:
        """Mask and write one or more lines."""
        if self._masker.contains_secret(text):
            text = "\n".join(map(self._masker.mask, text.split("\n"))) if "\n" in text else self._masker.mask(text)
        self.line_count += sum(part.count("\n") + 1 for part in split_long_text(text))
        self._log.handle_line(text)
