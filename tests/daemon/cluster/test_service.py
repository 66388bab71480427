"""The daemon as its user sees it: found by prefix, planned, invited."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.app.init_and_join import join
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import InvalidWorkflow, NotAllowed, NotFound, UserError
from coterie_protocols.scheduling.run_numbers import to_numeric_id
from coterie_protocols.workflow.document import decode_submission_untrusted
from protocols.building import Pen, claim, key, run_of, submit
from support.growth import has_linear_line_count
from support.service_harness import INVALID_WORKFLOW_TEXT, OTHER, REQUEST, ServiceHarness, make_two_member_harness


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


# -- finding --------------------------------------------------------------------------------------------------------


async def test_a_run_is_found_by_a_unique_prefix(tmp_path: Path) -> None:
    pen = Pen()
    runs = [run_of(pen.write(1, submit())) for _ in range(40)]
    service = ServiceHarness(tmp_path, pen).service
    for run in runs:
        rivals = [other for other in runs if other != run]
        unique = next(n for n in range(1, 27) if not any(other.startswith(run[:n]) for other in rivals))
        assert service.run(run[:unique]).run == run
        assert service.run(run).run == run
    first = runs[0][0]
    many = [run for run in runs if run.startswith(first)]
    if len(many) > 1:
        with pytest.raises(NotFound, match=f"{len(many)} runs begin with"):
            service.run(first)
    for prefix in ("", "0", runs[0] + "a", "../x"):
        with pytest.raises(NotFound):
            service.run(prefix)


def test_an_ambiguous_prefix_shows_some_candidates(tmp_path: Path) -> None:
    pen = Pen()
    runs = [run_of(pen.write(1, submit())) for _ in range(300)]
    letter = max("abcdefghijklmnopqrstuvwxyz234567", key=lambda each: sum(run[0] == each for run in runs))
    with pytest.raises(NotFound) as caught:
        ServiceHarness(tmp_path, pen).service.run(letter)
    assert sum(run in caught.value.message for run in runs) == 5


async def test_the_newest_runs_come_first_and_no_more_than_asked(tmp_path: Path) -> None:
    pen = Pen()
    runs = [run_of(pen.write(1, submit(), time_ms=1_000 * number)) for number in (3, 1, 2)]
    views = ServiceHarness(tmp_path, pen).service.list_runs(2)
    assert [view.run for view in views] == [runs[0], runs[2]]


def test_what_nobody_may_have_submitted_is_not_there(tmp_path: Path) -> None:
    """An op of a member without the role, and a claim of a run that nobody submitted."""
    pen = Pen()
    pen.join(2, "work")
    void = run_of(pen.write(2, submit()))
    pen.write(2, claim(RunId("a" * 26)))
    service = ServiceHarness(tmp_path, pen).service
    assert service.list_runs(10) == ()
    for run in (void, "a" * 26):
        with pytest.raises(NotFound):
            service.run(run)


async def test_a_mad_clock_elsewhere_does_not_keep_us_from_listing(tmp_path: Path) -> None:
    pen = Pen()
    event = pen.write(1, submit(), time_ms=2**53)
    assert ServiceHarness(tmp_path, pen).service.run(run_of(event)).submitted_at == "9999-12-31T23:59:59.999Z"


async def test_the_status_on_one_screen(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        run = await house.service.submit(REQUEST)
        await house.peer_harness.runner.wait_until_started(1)
        status = house.service.get_status()
        assert (status.peer, status.coterie_name, status.members, status.connected) == (key(1).peer_id, "home", 1, 0)
        assert (status.slots, status.free, status.runs) == (1, 0, {"running": 1})
        assert status.running == (f"{run.run}/build",)
        assert status.digest == house.service.get_clock().digest
        (member,) = house.service.list_members()
        assert (member.state, member.slots, member.free, member.connected) == ("self", 1, 0, True)
        assert b"coterie_" in house.service.render_metrics()


async def test_the_status_tells_for_whom_the_disk_is_used(tmp_path: Path) -> None:
    _, house = make_two_member_harness(tmp_path)
    house.peer_harness.blob_fetcher.quotas.charge("a blob", OTHER, 7)
    status = house.service.get_status()
    assert [(each.peer, each.size_bytes) for each in status.kept_for] == [(OTHER, 7)]
    assert status.kept_bytes_max > 7


def test_stop_is_passed_on(house: ServiceHarness) -> None:
    house.service.stop()
    assert house.stopping.is_set()


# -- wishing --------------------------------------------------------------------------------------------------------


async def test_a_submission_is_planned_and_kept(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        view = await house.service.submit(replace(REQUEST, payload={"ref": "main"}, git={"sha": "1" * 40}))
    assert [job.id for job in view.jobs] == ["build", "test (a)", "test (b)"]
    (run,) = house.peer_harness.replica.state.runs
    assert run.submission is not None
    kept = decode_submission_untrusted(house.blobs.get_path(run.submission.op.plan).read_bytes())
    assert (kept.event, kept.payload["ref"], kept.git["sha"]) == ("push", "main", "1" * 40)
    assert kept.payload["after"] == "1" * 40  # what the user did not give is filled in


async def test_inputs_are_typed_and_refused_where_they_do_not_fit(
    house: ServiceHarness, autojump_clock: MockClock
) -> None:
    wanted = replace(REQUEST, event="workflow_dispatch")
    async with house.peer_harness.start():
        await house.service.submit(replace(wanted, inputs={"target": "prod"}))
        for inputs in ({"target": "moon"}, {"unknown": "x"}):
            with pytest.raises(UserError):
                await house.service.submit(replace(wanted, inputs=inputs))
    (run,) = house.peer_harness.replica.state.runs
    assert run.submission is not None
    assert run.submission.op.inputs == {"target": "prod"}


@pytest.mark.parametrize("text", [INVALID_WORKFLOW_TEXT, "", "\0", "{", "a: &a [*a]", "on: push\njobs: {}\n"])
async def test_what_cannot_be_planned_changes_nothing(
    house: ServiceHarness, text: str, autojump_clock: MockClock
) -> None:
    async with house.peer_harness.start():
        with pytest.raises(InvalidWorkflow) as caught:
            await house.service.submit(replace(REQUEST, text=text))
        assert "ci.yml" in caught.value.message
    assert not house.peer_harness.replica.state.runs
    assert house.peer_harness.store.count() == 1


async def test_a_source_is_kept(house: ServiceHarness, tmp_path: Path, autojump_clock: MockClock) -> None:
    (tmp_path / "source.tar").write_bytes(b"tar")
    async with house.peer_harness.start():
        await house.service.submit(REQUEST, tmp_path / "source.tar")
    (run,) = house.peer_harness.replica.state.runs
    assert run.submission is not None
    assert run.submission.op.source is not None
    assert house.blobs.get_path(run.submission.op.source).read_bytes() == b"tar"


async def test_who_may_not_submit_is_told_before_anything_is_kept(tmp_path: Path, autojump_clock: MockClock) -> None:
    pen = Pen()
    pen.join(2, "observe")
    house = ServiceHarness(tmp_path, pen, 2)
    async with house.peer_harness.start():
        with pytest.raises(NotAllowed):
            await house.service.submit(REQUEST)
    assert not list((tmp_path / "blobs").rglob("baf*"))


async def test_a_run_is_cancelled_by_prefix(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        run = await house.service.submit(REQUEST)
        await house.peer_harness.runner.wait_until_started(1)
        assert (await house.service.cancel(run.run[:8], "enough")).status in ("running", "cancelled")
        view = await house.wait_for_status(run.run, "cancelled")
        assert [(job.status, job.reason) for job in view.jobs][1:] == [("cancelled", "enough")] * 2
        with pytest.raises(NotFound):
            await house.service.cancel("zzz", "")


# -- inviting -------------------------------------------------------------------------------------------------------


def test_a_token_opens_the_door(house: ServiceHarness, tmp_path: Path) -> None:
    invite = house.service.invite(("work", "submit"), ("gpu",), 3, 3600)
    joined = join(tmp_path / "new", invite.token, "new", (), 1)
    assert joined.roles == ("submit", "work")
    assert joined.coterie == house.peer_harness.author.coterie
    assert (invite.uses, invite.labels) == (3, ("gpu",))


def test_an_admin_that_was_invited_invites_in_turn(tmp_path: Path) -> None:
    pen = Pen()
    pen.join(2, "admin")
    pen.join(3, "admin", "work", issuer=2)
    invite = ServiceHarness(tmp_path, pen, 3).service.invite(("work",), (), 1, 60)
    for token, events in ((invite.token, 1), (invite.long_token, 4)):
        joined = join(tmp_path / str(events), token, "new", (), 1)
        assert joined.contacts.keys() == {key(3).peer_id}
        assert len(joined.events) == events


def test_only_admins_invite(tmp_path: Path) -> None:
    pen = Pen()
    pen.join(2)
    with pytest.raises(NotAllowed):
        ServiceHarness(tmp_path, pen, 2).service.invite(("work",), (), 1, 60)


@pytest.mark.parametrize(
    ("roles", "labels", "uses", "valid_s"),
    [
        ((), (), 1, 60.0),
        (("king",), (), 1, 60.0),
        (("work",), (), 0, 60.0),
        (("work",), (), 1, 0.0),
        (("work",), (), 1, float("nan")),
        (("work",), (), 1, 1e12),
        (("work",), tuple("abcdefghijklmnopqrstuvwxyz0123456"), 1, 60.0),
        (("work",), ("x" * 300,), 1, 60.0),
    ],
)
def test_what_nobody_could_use_is_no_invitation(
    house: ServiceHarness, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float
) -> None:
    with pytest.raises(UserError):
        house.service.invite(roles, labels, uses, valid_s)


CALLING = """
on: push
jobs:
  call: {uses: ./.github/workflows/called.yml, with: {what: x}}
"""
CALLED = """
on: {workflow_call: {inputs: {what: {type: string, required: true}}}}
jobs:
  inner: {runs-on: ubuntu-latest, steps: [{run: 'echo ${{ inputs.what }} ${{ vars.PLACE }}'}]}
"""
CALLED_NAME = "./.github/workflows/called.yml"


@pytest.mark.parametrize("name", [CALLED_NAME, "./ci/called.yml"])
async def test_reusable_workflows_go_along_and_are_checked(
    house: ServiceHarness, autojump_clock: MockClock, name: str
) -> None:
    calling = CALLING.replace(CALLED_NAME, name)
    wanted = replace(REQUEST, text=calling, variables={"PLACE": "here"})
    async with house.peer_harness.start():
        with pytest.raises(InvalidWorkflow, match="called"):
            await house.service.submit(wanted)
        await house.service.submit(replace(wanted, files={name: CALLED, "./other.yml": "not called"}))
    (run,) = house.peer_harness.replica.state.runs
    assert run.submission is not None
    kept = decode_submission_untrusted(house.blobs.get_path(run.submission.op.plan).read_bytes())
    assert kept.files == {"ci.yml": calling, name: CALLED}
    assert kept.variables == {"": {"PLACE": "here"}}
    assert run.submission.op.tasks[-1].labels == ("ubuntu-latest",)  # one peer runs all that is called


async def test_a_run_has_a_title_and_a_group_that_its_id_can_make_its_own(
    house: ServiceHarness, autojump_clock: MockClock
) -> None:
    head = "run-name: Deploy ${{ github.event_name }}\nconcurrency: x-${{ github.head_ref || github.run_id }}\n"
    request = replace(REQUEST, text=head + REQUEST.text)
    async with house.peer_harness.start():
        views = [await house.service.submit(request) for _ in range(2)]
    assert [view.workflow for view in views] == ["Deploy push"] * 2
    runs = house.peer_harness.replica.state.runs
    assert len({run.submission.op.group for run in runs if run.submission}) == 2


async def test_the_runs_of_a_workflow_are_numbered(house: ServiceHarness, autojump_clock: MockClock) -> None:
    request = replace(REQUEST, text="run-name: Number ${{ github.run_number }}\n" + REQUEST.text)
    async with house.peer_harness.start():
        views = [await house.service.submit(request) for _ in range(2)]
        again = await house.service.submit(replace(request, file="other.yml"))
        assert house.service.run(str(to_numeric_id(views[1].run))) == views[1]
    assert [view.workflow for view in (*views, again)] == ["Number 1", "Number 2", "Number 1"]


# -- large coteries -------------------------------------------------------------------------------------------------


async def test_members_and_reasons_cost_no_more_for_each_member_in_a_large_coterie(tmp_path: Path) -> None:
    def house_of(members: int) -> ServiceHarness:
        pen = Pen()
        for number in range(2, members + 1):
            pen.join(number)
        pen.write(1, submit())
        return ServiceHarness(tmp_path / str(members), pen)

    assert has_linear_line_count(lambda members: house_of(members).service.list_members, 10)
    assert has_linear_line_count(lambda members: partial(house_of(members).service.list_runs, 1), 10)
