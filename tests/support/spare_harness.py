"""A sandboxed runner whose spare copies are prepared on request."""

import os
from pathlib import Path

from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.runner.spare_preparer import SparePreparer
from coterie.sandbox.isolation.isolation import IsolationSettings, Level
from coterie_protocols.encoding import Cid
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow


class SpareHarness(RunnerHarness):
    def __init__(self, directory: Path, level: Level = "bwrap") -> None:
        env, isolation = filter_environment(os.environ), IsolationSettings(level)
        super().__init__(directory, RunnerSettings(env=env, grace=SHORT_GRACE, isolation=isolation, offers_sudo=False))
        self.bytes_max, self.is_paused = 10**10, False
        self.preparer = SparePreparer(self.jobs, self.blobs, lambda: self.bytes_max, lambda: self.is_paused)

    async def run_job(
        self, steps: str, job: str = "", source: Cid | None = None, ref: str = "refs/heads/main"
    ) -> list[str]:
        """Run a job that must succeed, and return its log."""
        self.log.lines.clear()
        workflow = make_single_job_workflow(steps, job=job)
        result = await self.run(self.make_task(workflow, source=source, ref=ref, files={"test.yml": workflow}), 90)
        assert result.status == "success", self.log.text
        return list(self.log.lines)

    def list_directories(self) -> list[Path]:
        return list(self.jobs.spares.directory.glob("*"))


def used_spare(log: list[str]) -> bool:
    return any(line.startswith("Using a spare copy") for line in log)


def select_report(log: list[str]) -> list[str]:
    """Return the lines that a job printed between `BEGIN` and `END`."""
    return log[log.index("BEGIN") + 1 : log.index("END")]
