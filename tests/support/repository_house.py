"""A git repository with a remote, and a runner for jobs that check it out."""

import subprocess
from pathlib import Path

from coterie.source.tree import pack_for_run
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import TaskResult
from support.runner_tasks import Bench, one_job


def git(directory: Path, *arguments: str) -> str:
    command = ["git", "-c", "user.name=me", "-c", "user.email=me@example.org", "-C", str(directory), *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class House:
    """A repository with three commits, a tag, a second branch and a remote, plus a runner for its workflows."""

    def __init__(self, directory: Path) -> None:
        self.bench = Bench(directory)
        self.for_others = False
        self.left_out: tuple[str, ...] = ()
        self.remote, self.root = directory / "remote.git", directory / "repository"
        git(directory, "init", "-q", "--bare", "-b", "main", str(self.remote))
        git(directory, "init", "-q", "-b", "main", str(self.root))
        git(self.root, "remote", "add", "origin", str(self.remote))
        for number in (1, 2, 3):
            (self.root / "file").write_text(f"{number}\n")
            (self.root / f"only-{number}").write_text("")
            git(self.root, "add", ".")
            git(self.root, "commit", "-q", "-m", f"commit {number}")
            if number == 2:
                git(self.root, "tag", "-a", "v2", "-m", "two")
                git(self.root, "branch", "other")
        git(self.root, "push", "-q", "origin", "main", "other", "v2")

    def source(self, workflow: str) -> Cid:
        """Pack and store the source tree for a run of the workflow."""
        tar = self.bench.folder / "source.tar"
        tar.unlink(missing_ok=True)
        self.left_out = pack_for_run(self.root, tar, workflow, self.for_others)
        return self.bench.blobs.put_file(tar)

    async def run(self, steps: str, full_history: bool = False) -> TaskResult:
        source = self.source(steps + "\nfetch-depth: 0" * full_history)
        return await self.bench.run(self.bench.task(one_job(steps), source=source), 60)

    async def succeeds(self, steps: str, everything: bool = False) -> None:
        assert (await self.run(steps, everything)).status == "success", self.bench.log.text
