"""An on-disk record of running jobs, so that after a crash the daemon can report which jobs it was running."""

from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coterie.system.disk import make_private_dir, translate_disk_errors
from coterie_protocols.encoding import Cid

BOOT_ID_FILE: Final = Path("/proc/sys/kernel/random/boot_id")


class UnfinishedTasks:
    """A directory with an empty file `<boot ID>.<claim>` for each running task.

    Only files from the current boot count, and such files remain only if the process was killed. After a power failure,
    the boot ID differs and no job is suspected, so the files need no fsync.
    """

    def __init__(self, directory: Path, boot: str | None = None) -> None:
        self._directory = directory
        self._boot = boot or BOOT_ID_FILE.read_text().strip()
        make_private_dir(directory)

    def find_interrupted(self) -> frozenset[Cid]:
        """Return the claims of the tasks that were interrupted by a killed daemon since the last clean shutdown."""
        names = [file.name.split(".", 1) for file in self._directory.iterdir()]
        return frozenset(Cid(claim) for boot, claim in names if boot == self._boot)

    @contextmanager
    def track(self, claim: Cid) -> Generator[None]:
        """Record a claim as running for the duration of the context. Raise DiskFailed on a disk error."""
        file = self._directory / f"{self._boot}.{claim}"
        with translate_disk_errors(file):
            file.touch(mode=0o600)
        try:
            yield
        finally:
            file.unlink(missing_ok=True)

    def clear(self) -> None:
        """Delete all records on shutdown, since no job is responsible for the daemon's exit from then on."""
        for file in self._directory.iterdir():
            file.unlink(missing_ok=True)
