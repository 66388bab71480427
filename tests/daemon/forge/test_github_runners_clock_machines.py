"""Runners as runs of a coterie: who may take them, and how many there is room for."""

from pathlib import Path

import pytest
import trio

from coterie.cluster.requests import SubmitRequest
from coterie.forge.runners.cluster_provisioner import WEEK_MS, ClockMachines
from coterie.forge.runners.fleet import Room
from coterie.forge.runners.places import LentRunners
from coterie.forge.runners.ports import Start
from coterie.runner.inside.runner_program import label_of, labels_in
from coterie_protocols.clock.ops import Occasion, RunId
from coterie_protocols.policy import Policy
from coterie_protocols.stimuli import TaskResult
from protocols.building import Pen, spec, submit
from support.github_double.runner_program import runner_folder
from support.service_house import House
from support.shell_doubles import WALL_MS

MARK = LentRunners("acme", "coterie", 10).mark("a coterie")
START = Start({"kind": "github"}, "a-secret-configuration")
JOB = SubmitRequest("ci.yml", "{on: push, jobs: {build: {runs-on: ubuntu-latest, steps: [{run: make}]}}}", "push")
FOREIGN = SubmitRequest("ci.yml", "{on: push, jobs: {build: {runs-on: windows-latest, steps: [{run: make}]}}}", "push")


@pytest.fixture
def house(tmp_path: Path) -> House:
    return House(tmp_path, slots=4, labels=("ubuntu-latest", label_of("github")))


def machines_of(house: House) -> ClockMachines:
    return ClockMachines(house.home.peer, house.submitter, MARK, "github", lambda: house.home.wall_ms)


async def test_a_runner_is_an_urgent_run_whose_secret_is_sealed(house: House) -> None:
    machines = machines_of(house)
    async with house.home.up():
        await machines.start(f"{MARK}1", START)
        assert machines.runners().keys() == {f"{MARK}1"}
        [run] = house.service.runs(10)
        assert (run.workflow, run.priority, run.jobs[0].labels) == (f"runner {MARK}1", 1.0, ("coterie/github-runner",))
        submitted = house.home.replica.state.run(RunId(run.run))
        assert submitted is not None
        assert START.secret.encode() not in house.blobs.path(submitted.submission.op.plan).read_bytes()


async def test_the_phases_of_a_runner_follow_its_run(house: House) -> None:
    machines, name = machines_of(house), f"{MARK}1"
    async with house.home.up() as nursery:
        await machines.start(name, START)
        await house.home.runner.begun(1)
        assert machines.runners() == {name: "running"}
        ended = trio.Event()
        nursery.start_soon(_tell_change, machines, ended)
        house.home.runner.end("runner", TaskResult("failure"))
        await ended.wait()
        await house.until(house.service.runs(1)[0].run, "failure")
        assert machines.runners() == {name: "failure"}


async def _tell_change(machines: ClockMachines, ended: trio.Event) -> None:
    await machines.changed()
    ended.set()


async def test_a_runner_of_last_week_still_counts_and_one_of_before_does_not(house: House) -> None:
    machines = machines_of(house)
    async with house.home.up():
        await machines.start(f"{MARK}1", START)
        for weeks in (1, 2):
            house.home.wall_ms += WEEK_MS
            assert len(machines.runners()) == 2 - weeks


async def test_a_stopped_runner_is_cancelled_once(house: House) -> None:
    machines, name = machines_of(house), f"{MARK}1"
    async with house.home.up():
        await machines.start(name, START)
        await machines.stop(name, "no job")
        await machines.stop(name, "no job")
        await machines.stop(f"{MARK}-unknown", "no job")
        assert machines.runners() == {name: "stopped"}


async def test_other_jobs_that_could_run_here_want_room_and_runners_do_not_count_among_them(house: House) -> None:
    machines = machines_of(house)
    async with house.home.up():
        assert machines.room() == Room(4, 0)
        for request in (JOB, JOB, FOREIGN):
            await house.service.submit(request)
        await machines.start(f"{MARK}1", START)
        await house.home.runner.begun(3)
        assert machines.room() == Room(4, 2)
        of_another_queue = ClockMachines(house.home.peer, house.submitter, "coterie-other-", "github")
        assert of_another_queue.room() == Room(4, 3)


async def test_a_machine_without_the_program_or_whose_policy_refuses_runners_has_no_room(
    tmp_path: Path, house: House
) -> None:
    assert machines_of(House(tmp_path, slots=4)).room() == Room(0, 0)
    for policy, slots in (
        (Policy(), 4),
        (Policy(actions=("coterie/runner@*",)), 4),
        (Policy(actions=("actions/*",)), 0),
        (Policy(repositories=("github.com/acme/*",)), 0),
        (Policy(pinned=True), 0),
    ):
        house.home.replica.scheduler.candidates.policy = policy
        assert machines_of(house).room() == Room(slots, 0)


async def test_a_runner_that_a_lost_member_asked_for_is_stranded_and_stops_for_us(tmp_path: Path) -> None:
    pen = Pen()
    pen.join(2, "work", "submit")
    name = f"{MARK}1"
    pen.write(
        1,
        submit(
            spec("runner", labels=("coterie/github-runner",)), occasion=Occasion(f"{MARK}{WALL_MS // WEEK_MS}", name)
        ),
    )
    house = House(tmp_path, pen, number=2, slots=0)
    machines = machines_of(house)
    async with house.home.up():
        assert machines.stranded() == [name]
        await machines.stop(name, "it cannot start")  # only the member that asked for it may cancel the run
        assert machines.runners() == {name: "stopped"}
        assert machines.stranded() == []


def test_a_machine_offers_the_programs_that_its_folder_has(tmp_path: Path) -> None:
    assert labels_in(None) == labels_in(tmp_path / "none") == ()
    folder = runner_folder(tmp_path / "program")
    assert labels_in(folder) == ("coterie/github-runner",)
    (folder / "act_runner").touch(0o755)
    assert labels_in(folder) == ("coterie/github-runner", "coterie/gitea-runner")
