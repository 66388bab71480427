"""Tests for `ClusterProvisioner`, which starts self-hosted runners as runs and computes their capacity."""

from pathlib import Path

import pytest
import trio

from coterie.actions.runner.job_helpers.runner_program import detect_runner_labels, format_runner_label
from coterie.cluster.requests import SubmitRequest
from coterie.features.runners.cluster_provisioner import WEEK_MS, ClusterProvisioner
from coterie.features.runners.fleet import RunnerCapacity
from coterie.features.runners.ports import RunnerLaunch
from coterie.features.runners.scopes import RunnerConfig
from coterie_protocols.clock.ops import RunId, TriggerKey
from coterie_protocols.policy import Policy
from coterie_protocols.stimuli import TaskResult
from protocols.builders import EventBuilder, spec, submit
from support.fake_forge.runner_program import install_fake_runner
from support.peer_harness import WALL_MS
from support.service_harness import ServiceHarness

PREFIX = RunnerConfig("acme", "coterie", 10).build_name_prefix("a coterie")
LAUNCH = RunnerLaunch({"kind": "github"}, "a-secret-configuration")
JOB = SubmitRequest("ci.yml", "{on: push, jobs: {build: {runs-on: ubuntu-latest, steps: [{run: make}]}}}", "push")
WINDOWS_JOB = SubmitRequest(
    "ci.yml", "{on: push, jobs: {build: {runs-on: windows-latest, steps: [{run: make}]}}}", "push"
)


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=4, labels=("ubuntu-latest", format_runner_label("github")))


def make_provisioner(harness: ServiceHarness) -> ClusterProvisioner:
    return ClusterProvisioner(
        harness.peer_harness.peer.node, harness.submitter, PREFIX, "github", lambda: harness.peer_harness.wall_ms
    )


async def test_a_runner_is_a_high_priority_run_with_a_sealed_secret(harness: ServiceHarness) -> None:
    provisioner = make_provisioner(harness)
    async with harness.peer_harness.start():
        await provisioner.start(f"{PREFIX}1", LAUNCH)
        assert provisioner.get_phases().keys() == {f"{PREFIX}1"}
        [run] = harness.service.list_runs(10)
        assert (run.workflow, run.priority, run.jobs[0].labels) == (
            f"runner {PREFIX}1",
            1.0,
            ("coterie/github-runner",),
        )
        submitted = harness.peer_harness.replica.state.run(RunId(run.run))
        assert submitted is not None
        assert LAUNCH.secret.encode() not in harness.blobs.get_path(submitted.submission.op.plan).read_bytes()


async def test_the_phases_of_a_runner_follow_its_run(harness: ServiceHarness) -> None:
    provisioner, name = make_provisioner(harness), f"{PREFIX}1"
    async with harness.peer_harness.start() as nursery:
        await provisioner.start(name, LAUNCH)
        await harness.peer_harness.runner.wait_until_started(1)
        assert provisioner.get_phases() == {name: "running"}
        ended = trio.Event()
        nursery.start_soon(_set_on_change, provisioner, ended)
        harness.peer_harness.runner.finish("runner", TaskResult("failure"))
        await ended.wait()
        await harness.wait_for_status(harness.service.list_runs(1)[0].run, "failure")
        assert provisioner.get_phases() == {name: "failure"}


async def _set_on_change(provisioner: ClusterProvisioner, ended: trio.Event) -> None:
    await provisioner.wait_for_change()
    ended.set()


async def test_runners_are_tracked_for_the_current_and_previous_week(harness: ServiceHarness) -> None:
    provisioner = make_provisioner(harness)
    async with harness.peer_harness.start():
        await provisioner.start(f"{PREFIX}1", LAUNCH)
        for weeks in (1, 2):
            harness.peer_harness.wall_ms += WEEK_MS
            assert len(provisioner.get_phases()) == 2 - weeks


async def test_a_stopped_runner_is_cancelled_once(harness: ServiceHarness) -> None:
    provisioner, name = make_provisioner(harness), f"{PREFIX}1"
    async with harness.peer_harness.start():
        await provisioner.start(name, LAUNCH)
        await provisioner.stop(name, "no job")
        await provisioner.stop(name, "no job")
        await provisioner.stop(f"{PREFIX}-unknown", "no job")
        assert provisioner.get_phases() == {name: "stopped"}


async def test_capacity_counts_competing_jobs_but_not_own_runners(
    harness: ServiceHarness,
) -> None:
    provisioner = make_provisioner(harness)
    async with harness.peer_harness.start():
        assert provisioner.get_capacity() == RunnerCapacity(4, 0)
        for request in (JOB, JOB, WINDOWS_JOB):
            await harness.service.submit(request)
        await provisioner.start(f"{PREFIX}1", LAUNCH)
        await harness.peer_harness.runner.wait_until_started(3)
        assert provisioner.get_capacity() == RunnerCapacity(4, 2)
        other_queue = ClusterProvisioner(harness.peer_harness.peer.node, harness.submitter, "coterie-other-", "github")
        assert other_queue.get_capacity() == RunnerCapacity(4, 3)


async def test_capacity_is_zero_without_a_runner_binary_or_an_allowing_policy(
    tmp_path: Path, harness: ServiceHarness
) -> None:
    assert make_provisioner(ServiceHarness(tmp_path, slots=4)).get_capacity() == RunnerCapacity(0, 0)
    for policy, slots in (
        (Policy(), 4),
        (Policy(actions=("coterie/runner@*",)), 4),
        (Policy(actions=("actions/*",)), 0),
        (Policy(repositories=("github.com/acme/*",)), 0),
        (Policy(pinned=True), 0),
    ):
        harness.peer_harness.replica.scheduler.candidates.policy = policy
        assert make_provisioner(harness).get_capacity() == RunnerCapacity(slots, 0)


@pytest.mark.slow
async def test_a_runner_of_an_offline_member_is_stranded_and_can_be_stopped(tmp_path: Path) -> None:
    history = EventBuilder()
    history.join(2, "work", "submit")
    name = f"{PREFIX}1"
    history.write(
        1,
        submit(
            spec("runner", labels=("coterie/github-runner",)),
            occasion=TriggerKey(f"{PREFIX}{WALL_MS // WEEK_MS}", name),
        ),
    )
    harness = ServiceHarness(tmp_path, history, number=2, slots=0)
    provisioner = make_provisioner(harness)
    async with harness.peer_harness.start():
        assert provisioner.find_stranded() == [name]
        await provisioner.stop(name, "it cannot start")  # Only the submitter may cancel the run itself.
        assert provisioner.get_phases() == {name: "stopped"}
        assert provisioner.find_stranded() == []


def test_runner_labels_are_detected_from_the_installed_binaries(tmp_path: Path) -> None:
    assert detect_runner_labels(None) == detect_runner_labels(tmp_path / "none") == ()
    directory = install_fake_runner(tmp_path / "program")
    assert detect_runner_labels(directory) == ("coterie/github-runner",)
    (directory / "act_runner").touch(0o755)
    assert detect_runner_labels(directory) == ("coterie/github-runner", "coterie/gitea-runner")
