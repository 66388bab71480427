"""Only complete runs of trusted code decide how tests are divided."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie_protocols.clock.ops import RunFacts, Status, Submit
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.scheduling.tasks.step_records import JobSteps, JobTests, encode_steps
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.planning.splits import find_suites
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, claim, done, run_of, spec, submit
from protocols.workflow.planning.test_splits import make_job, plan
from support.service_harness import BlobStore, ServiceHarness

SUBMISSION = replace(plan(make_job()), git=RunMetadata(default_branch="main"))
(SUITE,) = find_suites(SUBMISSION)
FETCHED = Provenance("r", "git", is_fetched=True)
MAIN = RunFacts("a/b", "refs/heads/main", workflow="ci.yml", provenance=FETCHED)
PULL = replace(MAIN, ref="refs/pull/1/merge")
SUBMITTED = replace(MAIN, provenance=replace(FETCHED, is_fetched=False))
OLD, NEW = ({"a.py": 9}, {"b.py": 1}), ({"c.py": 9}, {"d.py": 1})


class History:
    def __init__(self, directory: Path) -> None:
        self.directory, self.events = directory, EventBuilder()
        self.events.join(2)
        self.blobs = BlobStore(directory / "blobs", 10_000_000)
        tasks = tuple(replace(spec(shard), job="t", fail_fast=False) for shard in SUITE.shards)
        self.op = replace(submit(), plan=self.blobs.put(encode_submission(SUBMISSION)), tasks=tasks, event="push")

    def add(self, durations=NEW, last: Status | None = "success", author: int = 1, **changes: object) -> None:
        run = run_of(self.events.write(author, replace(self.op, **{"facts": MAIN, **changes})))
        for task, files, status in zip(SUITE.shards, durations, ("success", last), strict=True):
            tests = JobTests(len(files), 0, 0, suite=SUITE.id, durations=files)
            steps = self.blobs.put(encode_steps([JobSteps(task, (), tests=tests)]))
            if status:
                result = done(run, self.events.write(1, claim(run, task)), status, task=task)
                self.events.write(1, replace(result, steps=steps))

    async def assign(self, facts: RunFacts = PULL) -> list[str]:
        harness = ServiceHarness(self.directory, self.events, slots=0)
        op: Submit = await harness.submitter.split_tests(replace(self.op, facts=facts))
        splits = decode_submission_untrusted(harness.blobs.read_bytes(op.plan)).splits
        return [file for files in splits[SUITE.id].values() for file in files]


@pytest.fixture
def history(tmp_path: Path) -> History:
    history = History(tmp_path)
    history.add(OLD)
    return history


async def test_nothing_is_assigned_without_a_history(tmp_path: Path) -> None:
    assert await History(tmp_path).assign() == []


async def test_the_newest_run_counts(history: History) -> None:
    history.add()
    assert await history.assign() == ["c.py", "d.py"]


@pytest.mark.parametrize(
    "changes",
    [
        {"event": "pull_request", "facts": PULL},
        {"event": "pull_request_target"},
        {"event": "workflow_run"},
        {"facts": replace(MAIN, untrusted="fork")},
        {"facts": replace(MAIN, is_trial=True)},
        {"facts": replace(MAIN, ref="refs/heads/other")},
        {"facts": replace(MAIN, workflow="other.yml")},
        {"facts": replace(MAIN, provenance=replace(FETCHED, repository_id="other"))},
        {"facts": SUBMITTED},
        {"last": "failure"},
        {"last": "cancelled"},
        {"last": None},
    ],
)
async def test_untrusted_and_incomplete_runs_do_not_count(history: History, changes: dict) -> None:
    history.add(**changes)
    assert await history.assign() == ["a.py", "b.py"]


async def test_a_submitted_run_counts_only_for_its_own_machine(history: History) -> None:
    history.add(facts=SUBMITTED)
    history.add(({"e.py": 9}, {"f.py": 1}), facts=SUBMITTED, author=2)
    assert await history.assign(SUBMITTED) == ["c.py", "d.py"]


async def test_a_shard_that_found_no_test_resets_the_history(history: History) -> None:
    history.add(({"a.py": 9}, {}), "failure")
    assert await history.assign() == []
