"""What users are told about members with an older release."""

from dataclasses import replace

import pytest

from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.requests import RegisterRequest, SubmitRequest
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.scheduling.versions import OnHold
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN
from protocols.builders import EventBuilder, run_of, submit
from support.service_harness import ServiceHarness

REQUEST = SubmitRequest(file="a.yml", text="on: push\njobs: {a: {runs-on: x, steps: [run: 'true']}}", event="push")


def build_coterie(tmp_path, version: int, slots: int = 2) -> tuple[ServiceHarness, str]:
    """Return a founder whose offline member has a version, and a run with the newest formats."""
    history = EventBuilder()
    history.version = version
    history.join(2, "work")
    op = replace(submit(), tasks=(TaskSpec("job", "job", (), (FORMATS_LABEL,)),))
    run = run_of(history.write(1, op))
    return ServiceHarness(tmp_path, history, slots=slots), run


def check_releases(harness: ServiceHarness):
    [check] = (check for check in HealthChecks(harness.service).run_checks().checks if check.name == "releases")
    return check


async def test_requests_status_and_doctor_name_an_outdated_member(tmp_path, autojump_clock) -> None:
    harness, run = build_coterie(tmp_path, MEMBER_VERSION_MIN - 1)
    async with harness.peer_harness.start():
        with pytest.raises(OnHold, match=r"peer 2 runs 0\.6") as caught:
            await harness.service.submit(REQUEST)
        with pytest.raises(OnHold):
            await harness.registry.register(RegisterRequest(REQUEST))
        assert "coterie peer remove 'peer 2'" in caught.value.hint
        assert harness.service.run(run).jobs[0].reason == caught.value.describe()
        assert harness.service.get_status().outdated == (caught.value.describe(),)
        assert check_releases(harness).level == "fail"
        assert "peer 2" in check_releases(harness).value


async def test_a_job_that_waits_only_for_an_upgrade_says_so(tmp_path, autojump_clock) -> None:
    harness, run = build_coterie(tmp_path, MEMBER_VERSION_MIN, slots=0)
    async with harness.peer_harness.start():
        assert "it needs Coterie 0.8, which is not on peer 2" in harness.service.run(run).jobs[0].reason
        assert check_releases(harness).level == "warn"
        assert [member.version for member in harness.service.list_members()] == ["0.8", "0.7"]
