"""Runners as runs of a coterie: who may take them, and how many there is room for."""

from pathlib import Path

import pytest
import trio

from coterie.cluster.requests import SubmitRequest
from coterie.forge.runners.cluster_provisioner import WEEK_MS, ClusterProvisioner
from coterie.forge.runners.fleet import RunnerCapacity
from coterie.forge.runners.ports import RunnerLaunch
from coterie.forge.runners.scopes import RunnerConfig
from coterie.runner.job_helpers.runner_program import detect_runner_labels, format_runner_label
from coterie_protocols.clock.ops import RunId, TriggerKey
from coterie_protocols.policy import Policy
from coterie_protocols.stimuli import TaskResult
from protocols.building import Pen, spec, submit
from support.fake_forge.runner_program import install_fake_runner
from support.peer_harness import WALL_MS
from support.service_harness import ServiceHarness

MARK = RunnerConfig("acme", "coterie", 10).build_name_prefix("a coterie")
START = RunnerLaunch({"kind": "github"}, "a-secret-configuration")
JOB = SubmitRequest("ci.yml", "{on: push, jobs: {build: {runs-on: ubuntu-latest, steps: [{run: make}]}}}", "push")
FOREIGN = SubmitRequest("ci.yml", "{on: push, jobs: {build: {runs-on: windows-latest, steps: [{run: make}]}}}", "push")


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=4, labels=("ubuntu-latest", format_runner_label("github")))


def machines_of(house: ServiceHarness) -> ClusterProvisioner:
    return ClusterProvisioner(
        house.peer_harness.peer, house.submitter, MARK, "github", lambda: house.peer_harness.wall_ms
    )


async def test_a_runner_is_an_urgent_run_whose_secret_is_sealed(house: ServiceHarness) -> None:
    machines = machines_of(house)
    async with house.peer_harness.start():
        await machines.start(f"{MARK}1", START)
        assert machines.get_phases().keys() == {f"{MARK}1"}
        [run] = house.service.list_runs(10)
        assert (run.workflow, run.priority, run.jobs[0].labels) == (f"runner {MARK}1", 1.0, ("coterie/github-runner",))
        submitted = house.peer_harness.replica.state.run(RunId(run.run))
        assert submitted is not None
        assert START.secret.encode() not in house.blobs.get_path(submitted.submission.op.plan).read_bytes()


async def test_the_phases_of_a_runner_follow_its_run(house: ServiceHarness) -> None:
    machines, name = machines_of(house), f"{MARK}1"
    async with house.peer_harness.start() as nursery:
        await machines.start(name, START)
        await house.peer_harness.runner.wait_until_started(1)
        assert machines.get_phases() == {name: "running"}
        ended = trio.Event()
        nursery.start_soon(_tell_change, machines, ended)
        house.peer_harness.runner.finish("runner", TaskResult("failure"))
        await ended.wait()
        await house.wait_for_status(house.service.list_runs(1)[0].run, "failure")
        assert machines.get_phases() == {name: "failure"}


async def _tell_change(machines: ClusterProvisioner, ended: trio.Event) -> None:
    await machines.wait_for_change()
    ended.set()


async def test_a_runner_of_last_week_still_counts_and_one_of_before_does_not(house: ServiceHarness) -> None:
    machines = machines_of(house)
    async with house.peer_harness.start():
        await machines.start(f"{MARK}1", START)
        for weeks in (1, 2):
            house.peer_harness.wall_ms += WEEK_MS
            assert len(machines.get_phases()) == 2 - weeks


async def test_a_stopped_runner_is_cancelled_once(house: ServiceHarness) -> None:
    machines, name = machines_of(house), f"{MARK}1"
    async with house.peer_harness.start():
        await machines.start(name, START)
        await machines.stop(name, "no job")
        await machines.stop(name, "no job")
        await machines.stop(f"{MARK}-unknown", "no job")
        assert machines.get_phases() == {name: "stopped"}


async def test_other_jobs_that_could_run_here_want_room_and_runners_do_not_count_among_them(
    house: ServiceHarness,
) -> None:
    machines = machines_of(house)
    async with house.peer_harness.start():
        assert machines.get_capacity() == RunnerCapacity(4, 0)
        for request in (JOB, JOB, FOREIGN):
            await house.service.submit(request)
        await machines.start(f"{MARK}1", START)
        await house.peer_harness.runner.wait_until_started(3)
        assert machines.get_capacity() == RunnerCapacity(4, 2)
        of_another_queue = ClusterProvisioner(house.peer_harness.peer, house.submitter, "coterie-other-", "github")
        assert of_another_queue.get_capacity() == RunnerCapacity(4, 3)


async def test_a_machine_without_the_program_or_whose_policy_refuses_runners_has_no_room(
    tmp_path: Path, house: ServiceHarness
) -> None:
    assert machines_of(ServiceHarness(tmp_path, slots=4)).get_capacity() == RunnerCapacity(0, 0)
    for policy, slots in (
        (Policy(), 4),
        (Policy(actions=("coterie/runner@*",)), 4),
        (Policy(actions=("actions/*",)), 0),
        (Policy(repositories=("github.com/acme/*",)), 0),
        (Policy(pinned=True), 0),
    ):
        house.peer_harness.replica.scheduler.candidates.policy = policy
        assert machines_of(house).get_capacity() == RunnerCapacity(slots, 0)


async def test_a_runner_that_a_lost_member_asked_for_is_stranded_and_stops_for_us(tmp_path: Path) -> None:
    pen = Pen()
    pen.join(2, "work", "submit")
    name = f"{MARK}1"
    pen.write(
        1,
        submit(
            spec("runner", labels=("coterie/github-runner",)), occasion=TriggerKey(f"{MARK}{WALL_MS // WEEK_MS}", name)
        ),
    )
    house = ServiceHarness(tmp_path, pen, number=2, slots=0)
    machines = machines_of(house)
    async with house.peer_harness.start():
        assert machines.find_stranded() == [name]
        await machines.stop(name, "it cannot start")  # only the member that asked for it may cancel the run
        assert machines.get_phases() == {name: "stopped"}
        assert machines.find_stranded() == []


def test_a_machine_offers_the_programs_that_its_folder_has(tmp_path: Path) -> None:
    assert detect_runner_labels(None) == detect_runner_labels(tmp_path / "none") == ()
    folder = install_fake_runner(tmp_path / "program")
    assert detect_runner_labels(folder) == ("coterie/github-runner",)
    (folder / "act_runner").touch(0o755)
    assert detect_runner_labels(folder) == ("coterie/github-runner", "coterie/gitea-runner")
