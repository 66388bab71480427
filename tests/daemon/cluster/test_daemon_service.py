"""Tests for `DaemonService`: run lookup, status, submission and invitations."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.app.init_and_join import join
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import InvalidWorkflow, NotAllowed, NotFound, UserError
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, claim, key, run_of, submit
from support.growth import has_linear_line_count
from support.service_harness import INVALID_WORKFLOW_TEXT, OTHER, REQUEST, ServiceHarness, make_two_member_harness


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


# -- lookup --


async def test_a_run_is_found_by_a_unique_prefix(tmp_path: Path) -> None:
    history = EventBuilder()
    runs = [run_of(history.write(1, submit())) for _ in range(40)]
    service = ServiceHarness(tmp_path, history).service
    for run in runs:
        others = [other for other in runs if other != run]
        unique = next(n for n in range(1, 27) if not any(other.startswith(run[:n]) for other in others))
        while unique < 6 and run[:unique].isdecimal():
            with pytest.raises(NotFound, match="a run's number"):
                service.run(run[:unique])
            unique += 1
        assert service.run(run[:unique]).run == run
        assert service.run(run).run == run
    first = next(run[0] for run in runs if run[0].isalpha())
    matches = [run for run in runs if run.startswith(first)]
    if len(matches) > 1:
        with pytest.raises(NotFound, match=f"matches {len(matches)} runs"):
            service.run(first)
    for prefix in ("", "0", runs[0] + "a", "../x"):
        with pytest.raises(NotFound):
            service.run(prefix)


def test_an_ambiguous_prefix_shows_some_candidates(tmp_path: Path) -> None:
    history = EventBuilder()
    runs = [run_of(history.write(1, submit())) for _ in range(300)]
    letter = max("abcdefghijklmnopqrstuvwxyz", key=lambda candidate: sum(run[0] == candidate for run in runs))
    with pytest.raises(NotFound) as caught:
        ServiceHarness(tmp_path, history).service.run(letter)
    assert sum(run in caught.value.message for run in runs) == 5


async def test_runs_are_listed_newest_first_up_to_the_limit(tmp_path: Path) -> None:
    history = EventBuilder()
    runs = [run_of(history.write(1, submit(), time_ms=1_000 * number)) for number in (3, 1, 2)]
    views = ServiceHarness(tmp_path, history).service.list_runs(2)
    assert [view.run for view in views] == [runs[0], runs[2]]


async def test_runs_without_a_valid_submission_are_not_listed(tmp_path: Path) -> None:
    """Cover a submission by a member without the submit role, and a claim on a run that was never submitted."""
    history = EventBuilder()
    history.join(2, "work")
    invalidated = run_of(history.write(2, submit()))
    history.write(2, claim(RunId("a" * 26)))
    service = ServiceHarness(tmp_path, history).service
    assert service.list_runs(10) == ()
    for run in (invalidated, "a" * 26):
        with pytest.raises(NotFound):
            service.run(run)


async def test_an_out_of_range_timestamp_is_clamped(tmp_path: Path) -> None:
    history = EventBuilder()
    event = history.write(1, submit(), time_ms=2**53)
    assert ServiceHarness(tmp_path, history).service.run(run_of(event)).submitted_at == "9999-12-31T23:59:59.999Z"


async def test_the_status_summarizes_members_slots_and_runs(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        run = await harness.service.submit(REQUEST)
        await harness.peer_harness.runner.wait_until_started(1)
        status = harness.service.get_status()
        assert (status.peer, status.coterie_name, status.members, status.connected) == (key(1).peer_id, "home", 1, 0)
        assert (status.slots, status.free, status.runs) == (1, 0, {"running": 1})
        assert status.running == (f"{run.run}/build",)
        assert status.digest == harness.service.get_clock().digest
        (member,) = harness.service.list_members()
        assert (member.state, member.slots, member.free, member.connected) == ("self", 1, 0, True)
        assert b"coterie_" in harness.service.render_metrics()


async def test_the_status_reports_disk_usage_per_member(tmp_path: Path) -> None:
    _, harness = make_two_member_harness(tmp_path)
    harness.peer_harness.blob_fetcher.quotas.charge("a blob", OTHER, 7)
    status = harness.service.get_status()
    assert [(usage.peer, usage.size_bytes) for usage in status.kept_for] == [(OTHER, 7)]
    assert status.kept_bytes_max > 7


def test_stop_sets_the_stopping_event(harness: ServiceHarness) -> None:
    harness.service.stop()
    assert harness.stopping.is_set()


# -- submission --


async def test_a_submission_is_planned_and_stored(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        view = await harness.service.submit(replace(REQUEST, payload={"ref": "main"}, git=RunMetadata(sha="1" * 40)))
    assert [job.id for job in view.jobs] == ["build", "test (a)", "test (b)"]
    (run,) = harness.peer_harness.replica.state.runs
    assert run.submission is not None
    submission = decode_submission_untrusted(harness.blobs.get_path(run.submission.op.plan).read_bytes())
    assert (submission.event, submission.payload["ref"], submission.git.sha) == ("push", "main", "1" * 40)
    assert submission.payload["after"] == "1" * 40  # Missing payload fields get defaults.


async def test_inputs_are_validated_against_their_types(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    request = replace(REQUEST, event="workflow_dispatch")
    async with harness.peer_harness.start():
        await harness.service.submit(replace(request, inputs={"target": "prod"}))
        for inputs in ({"target": "moon"}, {"unknown": "x"}):
            with pytest.raises(UserError):
                await harness.service.submit(replace(request, inputs=inputs))
    (run,) = harness.peer_harness.replica.state.runs
    assert run.submission is not None
    assert run.submission.op.inputs == {"target": "prod"}


@pytest.mark.parametrize("text", [INVALID_WORKFLOW_TEXT, "", "\0", "{", "a: &a [*a]", "on: push\njobs: {}\n"])
async def test_an_invalid_workflow_changes_nothing(
    harness: ServiceHarness, text: str, autojump_clock: MockClock
) -> None:
    async with harness.peer_harness.start():
        with pytest.raises(InvalidWorkflow) as caught:
            await harness.service.submit(replace(REQUEST, text=text))
        assert "ci.yml" in caught.value.message
    assert not harness.peer_harness.replica.state.runs
    assert harness.peer_harness.store.count() == 1


async def test_the_source_archive_is_stored(harness: ServiceHarness, tmp_path: Path, autojump_clock: MockClock) -> None:
    (tmp_path / "source.tar").write_bytes(b"tar")
    async with harness.peer_harness.start():
        await harness.service.submit(REQUEST, tmp_path / "source.tar")
    (run,) = harness.peer_harness.replica.state.runs
    assert run.submission is not None
    assert run.submission.op.source is not None
    assert harness.blobs.get_path(run.submission.op.source).read_bytes() == b"tar"


async def test_an_unauthorized_submission_stores_nothing(tmp_path: Path, autojump_clock: MockClock) -> None:
    history = EventBuilder()
    history.join(2, "observe")
    harness = ServiceHarness(tmp_path, history, 2)
    async with harness.peer_harness.start():
        with pytest.raises(NotAllowed):
            await harness.service.submit(REQUEST)
    assert not list((tmp_path / "blobs").rglob("baf*"))


async def test_a_run_is_cancelled_by_prefix(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        run = await harness.service.submit(REQUEST)
        await harness.peer_harness.runner.wait_until_started(1)
        assert (await harness.service.cancel(run.run[:8], "enough")).status in ("running", "cancelled")
        view = await harness.wait_for_status(run.run, "cancelled")
        assert [(job.status, job.reason) for job in view.jobs][1:] == [("cancelled", "enough")] * 2
        with pytest.raises(NotFound):
            await harness.service.cancel("zzz", "")


# -- invitations --


def test_an_invitation_token_lets_a_peer_join(harness: ServiceHarness, tmp_path: Path) -> None:
    invite = harness.service.invite(("work", "submit"), ("gpu",), 3, 3600)
    joined = join(tmp_path / "new", invite.token, "new", (), 1)
    assert joined.roles == ("submit", "work")
    assert joined.coterie == harness.peer_harness.author.coterie
    assert (invite.uses, invite.labels) == (3, ("gpu",))


def test_an_invited_admin_can_invite_others(tmp_path: Path) -> None:
    history = EventBuilder()
    history.join(2, "admin")
    history.join(3, "admin", "work", issuer=2)
    invite = ServiceHarness(tmp_path, history, 3).service.invite(("work",), (), 1, 60)
    joined = join(tmp_path / "new", invite.token, "new", (), 1)
    assert joined.contacts.keys() == {key(3).peer_id}
    assert invite.long_token == invite.token


def test_only_admins_invite(tmp_path: Path) -> None:
    history = EventBuilder()
    history.join(2)
    with pytest.raises(NotAllowed):
        ServiceHarness(tmp_path, history, 2).service.invite(("work",), (), 1, 60)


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
def test_invalid_invitation_parameters_are_rejected(
    harness: ServiceHarness, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float
) -> None:
    with pytest.raises(UserError):
        harness.service.invite(roles, labels, uses, valid_s)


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
async def test_reusable_workflows_are_validated_and_included(
    harness: ServiceHarness, autojump_clock: MockClock, name: str
) -> None:
    calling = CALLING.replace(CALLED_NAME, name)
    request = replace(REQUEST, text=calling, variables={"PLACE": "here"})
    async with harness.peer_harness.start():
        with pytest.raises(InvalidWorkflow, match="called"):
            await harness.service.submit(request)
        await harness.service.submit(replace(request, files={name: CALLED, "./other.yml": "not called"}))
    (run,) = harness.peer_harness.replica.state.runs
    assert run.submission is not None
    submission = decode_submission_untrusted(harness.blobs.get_path(run.submission.op.plan).read_bytes())
    assert submission.files == {"ci.yml": calling, name: CALLED}
    assert submission.variables == {"": {"PLACE": "here"}}
    assert run.submission.op.tasks[-1].role == "close"


async def test_evaluates_the_run_name_and_a_per_run_concurrency_group(
    harness: ServiceHarness, autojump_clock: MockClock
) -> None:
    head = "run-name: Deploy ${{ github.event_name }}\nconcurrency: x-${{ github.head_ref || github.run_id }}\n"
    request = replace(REQUEST, text=head + REQUEST.text)
    async with harness.peer_harness.start():
        views = [await harness.service.submit(request) for _ in range(2)]
    assert [view.workflow for view in views] == ["Deploy push"] * 2
    runs = harness.peer_harness.replica.state.runs
    assert len({run.submission.op.group for run in runs if run.submission}) == 2


async def test_the_runs_of_a_workflow_are_numbered(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    request = replace(REQUEST, text="run-name: Number ${{ github.run_number }}\n" + REQUEST.text)
    async with harness.peer_harness.start():
        views = [await harness.service.submit(request) for _ in range(2)]
        other = await harness.service.submit(replace(request, file="other.yml"))
        assert harness.service.run(str(to_numeric_id(views[1].run))) == views[1]
    assert [view.workflow for view in (*views, other)] == ["Number 1", "Number 2", "Number 1"]


# -- large coteries -------------------------------------------------------------------------------------------------


async def test_listing_members_and_runs_scales_linearly(tmp_path: Path) -> None:
    def make_harness(members: int) -> ServiceHarness:
        history = EventBuilder()
        for number in range(2, members + 1):
            history.join(number)
        history.write(1, submit())
        return ServiceHarness(tmp_path / str(members), history)

    assert has_linear_line_count(lambda members: make_harness(members).service.list_members, 10)
    assert has_linear_line_count(lambda members: partial(make_harness(members).service.list_runs, 1), 10)


async def test_status_reports_the_running_version_after_an_upgrade(
    harness: ServiceHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = harness.service.get_status().version
    monkeypatch.setattr("coterie.cluster.daemon_service.version", lambda _: "99.0.0")
    assert harness.service.get_status().version == running
