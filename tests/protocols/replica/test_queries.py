"""The read-only interface of a replica."""

from coterie_protocols.stimuli import DrainRequested
from protocols.builders import EventBuilder, key, submit
from protocols.replica_harness import ReplicaHarness

ME, OTHER = key(1).peer_id, key(2).peer_id


def make_pair() -> tuple[EventBuilder, ReplicaHarness]:
    pen = EventBuilder()
    pen.join(2)
    return pen, ReplicaHarness(pen, 1)


def test_member_is_online_once_connected() -> None:
    _, stage = make_pair()
    members = stage.replica.members
    assert (set(members), members.online) == ({ME, OTHER}, [ME])
    assert (members.get_status(OTHER).liveness, members.get_status(OTHER).version) == ("unknown", None)
    stage.connect(2, slots=3, labels=("GPU",))
    assert set(members.online) == {ME, OTHER}
    assert stage.replica.capacity.get_slots(OTHER) == 3
    assert stage.replica.capacity.offers(OTHER, ["Gpu"])


def test_queries_follow_a_membership_change() -> None:
    pen, stage = make_pair()
    members, runs = stage.replica.members, stage.replica.runs
    epoch = runs.epoch
    assert members.find_with_role("admin") == [ME]
    stage.connect(2)
    stage.sync_events(pen.join(3), by=2)
    assert key(3).peer_id in members
    assert runs.epoch is not epoch


def test_queries_follow_a_log_replacement() -> None:
    replica, other = ReplicaHarness(EventBuilder(), 1).replica, make_pair()[1].replica
    members, log = replica.members, replica.log
    replica.clock.replace_with(other.clock)
    replica.state.replace_with(other.state)
    assert OTHER in members
    assert (log.heads, log.digest()) == (other.log.heads, other.log.digest())


def test_running_job_occupies_a_slot() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    runs, local = stage.replica.runs, stage.replica.local
    run_id, _ = stage.handle_submission(submit())
    stage.wait(5.0)
    (run,) = runs.find(run_id[:8])
    (task,) = run.specs
    assert (runs.get_status(run), runs.has_ended(run), runs.get_results(run)) == ("running", False, [])
    assert runs.get_task_state(run, task).phase == "claimed"
    assert (local.jobs, local.free_slots) == ([(run_id, task)], local.slots - 1)


def test_drain_hides_the_configured_slots() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    stage.handle(DrainRequested(1, ME, True))
    assert stage.replica.local.is_drain_requested
    assert (stage.replica.local.slots, stage.replica.capacity.get_slots(ME)) == (2, 0)
