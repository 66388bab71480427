"""A sandboxed runner whose spare copies are prepared on request."""

import os
from dataclasses import replace
from pathlib import Path

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.spare_preparer import SparePreparer
from coterie.sandbox.isolation.isolation import IsolationSettings, Level
from coterie.sandbox.isolation.strict import StrictSettings
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.tasks.step_records import decode_steps_untrusted
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow


class SpareHarness(RunnerHarness):
    def __init__(self, directory: Path, level: Level = "bwrap", network: bool = True) -> None:
        env, isolation = filter_environment(os.environ), IsolationSettings(level, network=network)
        settings = RunnerSettings(env=env, grace=SHORT_GRACE, isolation=isolation, offers_sudo=False)
        super().__init__(directory, replace(settings, strict=StrictSettings()))
        self.bytes_max, self.is_paused = 10**10, False
        self._scanned_max = self.bytes_max
        self.preparer = SparePreparer(
            self.jobs, self.blobs, self._scan, lambda: self._scanned_max, lambda: self.is_paused
        )

    async def _scan(self) -> None:
        self._scanned_max = self.bytes_max

    async def run_job(
        self, steps: str, job: str = "", source: Cid | None = None, ref: str = "refs/heads/main", fork: int = 0
    ) -> list[str]:
        """Run a job that must succeed, and return its log. `fork` is the number of a fork's pull request."""
        self.log.lines.clear()
        workflow = make_single_job_workflow(steps, job=job)
        task = self.make_task(workflow, source=source, ref=ref, files={"test.yml": workflow})
        if fork:
            submission = decode_submission_untrusted(self.blobs.read_bytes(task.plan))
            git = submission.git | RunMetadata(default_branch="main")
            git = git.with_provenance(Provenance("id", "github", is_fork=True, pull_request=fork))
            task = replace(task, plan=self.blobs.put(encode_submission(replace(submission, git=git))))
        result = self._result = await self.run(task, 90)
        assert result.status == "success", self.log.text
        return list(self.log.lines)

    def count_passed_tests(self) -> int:
        """Return the number of tests that the last job reported as passed."""
        assert self._result.steps is not None
        tests = decode_steps_untrusted(self.blobs.read_bytes(self._result.steps))[0].tests
        return tests.passed if tests else 0

    def list_directories(self) -> list[Path]:
        return list(self.jobs.spares.directory.glob("*"))


def used_spare(log: list[str]) -> bool:
    return any(line.startswith("Using a spare copy") for line in log)


def select_report(log: list[str]) -> list[str]:
    """Return the lines that a job printed between `BEGIN` and `END`."""
    return log[log.index("BEGIN") + 1 : log.index("END")]
