"""A git repository with a remote, and a runner for jobs that check it out."""

import subprocess
from pathlib import Path

from coterie.source.tree import pack_for_run
from coterie_protocols.encoding import Cid
from coterie_protocols.stimuli import TaskResult
from support.runner_harness import RunnerHarness, make_single_job_workflow

_DEEP_CHECKOUT = "- uses: actions/checkout@v5\n  with: {fetch-depth: 0}"


def run_git(directory: Path, *arguments: str) -> str:
    command = ["git", "-c", "user.name=me", "-c", "user.email=me@example.org", "-C", str(directory), *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class CheckoutHarness:
    """A repository with three commits, a tag, a second branch and a remote, plus a runner for its workflows."""

    def __init__(self, directory: Path) -> None:
        self.runner_harness = RunnerHarness(directory)
        self.for_other_peers = False
        self.ref = ""
        """`github.ref`, if the event is not a push of what is checked out."""
        self.excluded: tuple[str, ...] = ()
        self.remote, self.root = directory / "remote.git", directory / "repository"
        run_git(directory, "init", "-q", "--bare", "-b", "main", str(self.remote))
        run_git(directory, "init", "-q", "-b", "main", str(self.root))
        run_git(self.root, "remote", "add", "origin", str(self.remote))
        for number in (1, 2, 3):
            (self.root / "file").write_text(f"{number}\n")
            (self.root / f"only-{number}").write_text("")
            run_git(self.root, "add", ".")
            run_git(self.root, "commit", "-q", "-m", f"commit {number}")
            if number == 2:
                run_git(self.root, "tag", "-a", "v2", "-m", "two")
                run_git(self.root, "branch", "other")
        run_git(self.root, "push", "-q", "origin", "main", "other", "v2")

    def pack_source_tree(self, workflow: str) -> Cid:
        """Pack and store the source tree for a run of the workflow."""
        tar = self.runner_harness.directory / "source.tar"
        tar.unlink(missing_ok=True)
        self.excluded = pack_for_run(self.root, tar, [workflow], self.for_other_peers)
        return self.runner_harness.blobs.put_file(tar)

    async def run(self, steps: str, full_history: bool = False) -> TaskResult:
        workflow = make_single_job_workflow(steps)
        source = self.pack_source_tree(make_single_job_workflow(_DEEP_CHECKOUT) if full_history else workflow)
        return await self.runner_harness.run(
            self.runner_harness.make_task(workflow, source=source, ref=self.ref or self._get_ref()), 60
        )

    def _get_ref(self) -> str:
        branch = run_git(self.root, "branch", "--show-current")
        return branch and f"refs/heads/{branch}"

    async def assert_succeeds(self, steps: str, full_history: bool = False) -> None:
        assert (await self.run(steps, full_history)).status == "success", self.runner_harness.log.text
