"""A small file system that a test can fill."""

import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from support.tools import run_privileged


@contextmanager
def tmpfs(path: Path, options: str) -> Generator[None]:
    """Mount a small file system at `path`. This requires root."""
    path.mkdir()
    run_privileged("mount", "-t", "tmpfs", "-o", options, "tmpfs", path)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


def fill_disk(file: Path) -> None:
    """Append to a file until its disk is full, as another program might."""
    with suppress(OSError), file.open("ab", buffering=0) as filler:
        while filler.write(bytes(4096)):
            pass
