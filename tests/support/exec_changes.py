"""Takes a change through its submission, its job and its delivery, in this process and without a daemon."""

import io
import os
import stat
import subprocess
import tempfile
from contextlib import chdir
from pathlib import Path
from unittest.mock import Mock

from coterie.features.exec.changes.target import ChangeTarget
from coterie.features.exec.invocation import VERSION, Invocation
from coterie.features.exec.job.changes.tracker import ChangeTracker
from coterie.features.exec.receive.changes.received import ItemResult, ReceivedChanges
from coterie.features.exec.receive.delivery import Delivery
from coterie.features.exec.receive.outcome import deliver_changes
from coterie.source.attributes import ATTRIBUTES_ARTIFACT, ATTRIBUTES_FILE, restore_attributes
from coterie.source.extraction import unpack_source
from coterie.tries.clean_tree import CleanTree
from coterie.tries.left_files import LeftFileFinder, Rules
from coterie.tries.set_up import SetUp
from support.exec_submission import Submitted
from support.git_repository import ENVIRON


def shell(directory: Path, script: str) -> str:
    environment = {**os.environ, **ENVIRON}
    return subprocess.check_output(["sh", "-ec", script], cwd=directory, env=environment).decode(errors="replace")


def describe_tree(top: Path) -> dict[str, object]:
    """Return the mode and the content of each file, link and directory, apart from `.git`."""
    paths = (path for path in top.rglob("*") if ".git" not in path.relative_to(top).parts)
    return {str(path.relative_to(top)): _describe(path) for path in paths}


def _describe(path: Path) -> object:
    if path.is_symlink():
        return os.readlink(path)
    return "directory" if path.is_dir() else (stat.S_IMODE(path.stat().st_mode), path.read_bytes())


class ChangeRun:
    """The tries of a list in `project`, which all use one lane. With a `prefix`, it creates branches."""

    def __init__(
        self, project: Path, prefix: str = "", options: tuple[str, ...] = (), secrets=(), version: int = VERSION
    ) -> None:
        self._top = Path(tempfile.mkdtemp(dir=project.parent))
        self.target = ChangeTarget(str(project), prefix, first_run=self._top.name)
        with chdir(project):
            submitted = Submitted([*(("--branch", prefix) if prefix else ("--apply",)), *options, "true"])
        self._artifacts = submitted.artifacts
        invocation = Invocation.decode(submitted.jobs["command"]["steps"][-1]["env"]["COTERIE_EXEC"])
        checkout = self._top / "checkout"
        unpack_source(project.parent / "source.tar", checkout)
        (checkout / ATTRIBUTES_FILE).write_bytes(self._artifacts[ATTRIBUTES_ARTIFACT])
        restore_attributes(checkout, "")
        self._tracker = ChangeTracker(
            invocation._replace(secrets=secrets, version=version), checkout, self._top / "storage"
        )
        set_up = SetUp(checkout)
        shell(checkout, invocation.setup)
        set_up.finish()
        self._tracker.finish_set_up(LeftFileFinder(set_up, self._top, Rules(discard=invocation.discard)))
        self._tree = CleanTree.copy(self._tracker.clean, self._top / "lane")
        self.left: list[str] = []
        self.changes: list[bytes | None] = []
        self.problems: list[str] = []

    def run(self, script: str, item: str = "") -> str:
        self._tree.reset()
        output = shell(self._tree.top, script)
        scan, self.left = self._tracker.collect(self._tree, item)
        self.problems += [*scan.problems, *filter(None, scan.checked.values())]
        self.changes.append((self._tree.top / scan.entries[-1].name).read_bytes() if scan.entries else None)
        return output

    def deliver(self, failed: tuple[int, ...] = (), force: bool = False) -> bool:
        scratch = Path(tempfile.mkdtemp(dir=self._top))
        received = ReceivedChanges(self.target, scratch)
        for number, change in enumerate(self.changes, 1):
            received.add_result(ItemResult(number, f"task {number}", number not in failed, 1.0, 1))
            if change is not None:
                received.add_change(io.BytesIO(change), number)
        client = Mock()
        client.list_stored_artifacts.return_value = set(self._artifacts)
        client.artifact = lambda _, name: [self._artifacts[name]]
        return deliver_changes(received, Delivery(client, "run", set(), Mock(force=force), Mock(), scratch))
