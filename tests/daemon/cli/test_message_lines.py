"""Several threads of a command print messages."""

import io
from contextlib import redirect_stderr

from coterie.cli.render.output import print_message


def test_a_message_is_written_together_with_its_line_end() -> None:
    writes: list[str] = []

    class Recorder(io.StringIO):
        def write(self, text: str) -> int:
            writes.append(text)
            return len(text)

    with redirect_stderr(Recorder()):
        print_message("waiting for run 4kq2mzv7hw3d")
    assert list(filter(None, writes)) == ["waiting for run 4kq2mzv7hw3d\n"]
