"""A spare supervisor has its network and its cgroups before its job is known."""

import os
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from coterie.sandbox.isolation.control_groups import find_control_groups
from coterie.sandbox.isolation.isolation import Isolation, IsolationSettings, ResourceLimits, build_confinement
from coterie.sandbox.isolation.job_processes import Grace, JobCommand, job_processes
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.network.network_config import TUN_DEVICE
from coterie.sandbox.workspace import Workspace, make_workspace
from support.real_daemon import until

LIMITS = ResourceLimits(memory=2**30, processes=100)
pytestmark = [
    pytest.mark.needs_tool("slirp4netns"),
    pytest.mark.skipif(not os.access(TUN_DEVICE, os.R_OK | os.W_OK), reason=f"needs {TUN_DEVICE}"),
]


class Machine:
    def __init__(self, directory):
        groups, workspace = find_control_groups(), Workspace(directory / "job")
        with groups.create_for_job("probe", LIMITS) as group:
            if not group.procs_files:
                pytest.skip("this user cannot create cgroups here")
        make_workspace(workspace)
        base = build_confinement(IsolationSettings("bwrap", network="own"), directory, os.environ["PATH"])
        isolation = Isolation(replace(base, level="bwrap", overlay_dirs=()))
        self.confinement = isolation.build_job_confinement(workspace, LIMITS, network=True)
        self.supervisors = Supervisors("spare", groups=groups)
        self._parent = Path(group.procs_files[0]).parents[2]

    def list_groups(self):
        return set(self._parent.glob(f"coterie-{os.getpid()}-spare-*"))

    async def prepare(self, limits=LIMITS):
        await self.supervisors.prepare_spare(self.confinement.network_plan, limits)
        [group] = self.list_groups()
        return group

    async def run_job(self):
        """Return the job's cgroup, and the names of the processes in it."""
        lines = []
        async with job_processes(self.supervisors, Grace(), self.confinement) as processes:
            assert (await processes.run(JobCommand(("/bin/cat", "/proc/self/cgroup"), {}, Path("/")), lines.append)).ok
            [group] = [group for group in self.list_groups() if any(f"/{group.name}/" in line for line in lines)]
            return group, [psutil.Process(pid).name() for pid in list_members(group)]


def list_members(group):
    return [int(pid) for pid in (group / "job/cgroup.procs").read_text().split()]


@pytest.fixture
def machine(tmp_path):
    yield (machine := Machine(tmp_path))
    assert not machine.list_groups()


async def test_the_processes_of_a_private_network_are_in_the_cgroups_of_its_job(machine):
    _, names = await machine.run_job()
    # The others are the network helper, and the supervisor inside and outside the sandbox.
    assert (len(names), names.count("slirp4netns")) == (4, 1)


@pytest.mark.parametrize(("change", "is_used"), [({}, True), ({"disk": 2**30}, True), ({"memory": 2**31}, False)])
async def test_a_job_gets_the_spare_only_if_its_cgroups_have_the_same_limits(machine, change, is_used):
    async with machine.supervisors.hold():
        spare = await machine.prepare(replace(LIMITS, **change))
        group, _ = await machine.run_job()
        assert (group == spare) == is_used


async def test_a_spare_is_replaced_when_the_limits_change(machine):
    async with machine.supervisors.hold():
        first = await machine.prepare()
        assert await machine.prepare() == first
        assert await machine.prepare(replace(LIMITS, processes=50)) != first


async def test_a_killed_spare_does_not_fail_the_next_job(machine):
    async with machine.supervisors.hold():
        spare = await machine.prepare()
        fork_server = psutil.Process(machine.supervisors._fork_server[0])
        until(lambda: list_members(spare), lambda pids: len(pids) >= 3, 30)
        fork_server.children()[0].kill()
        with trio.fail_after(30):  # the fork server reports the exit only after it has reaped the process
            await trio.lowlevel.wait_readable(machine.supervisors._spare.exit_socket)
        group, _ = await machine.run_job()
        assert group != spare
