"""Tests that a target is notified of each change once, with batching, rate limits and failover to another member."""

from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import pairwise

import pytest
import trio

from coterie.cluster.requests import SubmitRequest
from coterie.features.monitoring.notifications.notification import CHANGES_MAX, HOURLY_MESSAGES_MAX
from coterie.features.monitoring.notifications.notifier import (
    BACKOFF_S,
    BATCH_WINDOW_S,
    HOUR_S,
    INTERVAL_S_MIN,
    SINCE_KEY,
    NotificationThrottle,
    Notifier,
)
from coterie.features.monitoring.notifications.result_changes import NotificationFilter, WorkflowSubject
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer
from coterie_protocols.clock.ops import Note, RunFacts
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from protocols.builders import EventBuilder, claim, done, run_of, submit
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness

TOPIC = "notify x"
STARTED_MS = 500
FAILED_MS = 1_000


class FakeTarget:
    """Records messages. `errors` lists the errors to raise on the next attempts."""

    def __init__(self, *errors):
        self.errors, self.messages = list(errors), []

    async def send(self, message):
        await trio.lowlevel.checkpoint()
        if self.errors:
            raise self.errors.pop(0)
        self.messages.append((trio.current_time(), message))
        return "200 OK"

    @property
    def titles(self):
        return [message.title for _, message in self.messages]


def write_run(history, workflow, status="failure"):
    """Write a run that peer 1 has finished with `status`."""
    facts = RunFacts("github.com/acme/app", "refs/heads/main", workflow=workflow)
    run = run_of(history.write(1, replace(submit(workflow=workflow), facts=facts)))
    history.write(1, done(run, history.write(1, claim(run)), status), time_ms=FAILED_MS)
    return run


@asynccontextmanager
async def run_notifier(harness, target, singletons=None, note=None):
    """Run a notifier alongside a started peer."""
    notifier = Notifier(
        topic=TOPIC,
        display_name="https://…",
        scope=NotificationFilter(),
        replica=harness.peer_harness.replica,
        watch=harness.peer_harness.peer.node.changes.watch,
        duties=singletons or LocalSingletonTasks(),
        summarize=ChangeSummarizer(harness.service, lambda peer: "here").summarize,
        write_notes=note or harness.peer_harness.peer.node.write_notes,
        send=target.send,
        get_names=lambda: ("home", "here"),
        started_ms=STARTED_MS,
        wall_ms=lambda: FAILED_MS,
    )
    async with harness.peer_harness.start() as nursery:
        nursery.start_soon(notifier.run)
        yield notifier


async def test_a_failure_is_sent_promptly_and_recorded(tmp_path, autojump_clock):
    history = EventBuilder()
    run = write_run(history, "ci.yml")
    harness, target = ServiceHarness(tmp_path, history), FakeTarget()
    started_at = trio.current_time()
    async with run_notifier(harness, target):
        await trio.sleep(600)
    ((sent_at, message),) = target.messages
    assert sent_at - started_at == pytest.approx(BATCH_WINDOW_S, abs=1)
    assert (message.title, message.coterie, message.machine) == ("acme/app: ci.yml failed on main", "home", "here")
    assert [(change.run, change.result) for change in message.changes] == [(run, "failed")]
    notes = {note.text for note in harness.peer_harness.replica.state.get_notes(TOPIC).values()}
    assert notes == {str(STARTED_MS), f"failed {run}"}


async def test_a_malformed_note_is_ignored(tmp_path, autojump_clock):
    history = EventBuilder()
    history.write(1, Note(TOPIC, {SINCE_KEY: "yesterday"}))
    write_run(history, "ci.yml")
    target = FakeTarget()
    async with run_notifier(ServiceHarness(tmp_path, history), target):
        await trio.sleep(600)
    assert target.titles == ["acme/app: ci.yml failed on main"]


@pytest.mark.slow
async def test_a_successor_resends_an_unrecorded_message_with_the_same_id(tmp_path, autojump_clock):
    async def lost(topic, entries):
        if SINCE_KEY not in entries:
            await trio.sleep_forever()  # The notifier crashes here.

    history = EventBuilder()
    write_run(history, "ci.yml")
    harness, target = ServiceHarness(tmp_path, history), FakeTarget()
    async with run_notifier(harness, target, note=lost):
        await trio.sleep(600)
    async with run_notifier(ServiceHarness(tmp_path / "successor", history), target):
        await trio.sleep(600)
    (_, first), (_, second) = target.messages
    assert first.id == second.id


async def test_changes_are_batched_and_omitted_ones_are_counted(tmp_path, autojump_clock):
    history = EventBuilder()
    for number in range(CHANGES_MAX + 2):
        write_run(history, f"{number}.yml")
    target = FakeTarget()
    async with run_notifier(ServiceHarness(tmp_path, history), target):
        await trio.sleep(600)
    ((_, message),) = target.messages
    assert message.title == f"{CHANGES_MAX} workflows failed, 2 more changed"
    assert (len(message.changes), message.changes_left_out) == (CHANGES_MAX, 2)
    assert "2 earlier changes are omitted (at most 10 per message)" in message.message


@pytest.mark.slow
async def test_a_message_delayed_by_the_hourly_limit_says_so(tmp_path, autojump_clock):
    history = EventBuilder()
    write_run(history, "ci.yml")
    target, started_at = FakeTarget(), trio.current_time()
    async with run_notifier(ServiceHarness(tmp_path, history), target) as notifier:
        notifier._throttle.sent.extend([started_at] * HOURLY_MESSAGES_MAX)
        await trio.sleep(2 * HOUR_S)
    ((sent_at, message),) = target.messages
    assert sent_at - started_at == pytest.approx(HOUR_S, abs=1)
    assert f"delayed by 60 min (at most {HOURLY_MESSAGES_MAX} messages per hour)" in message.message


def test_messages_are_a_minute_apart_and_twenty_an_hour_at_most():
    throttle, now = NotificationThrottle(), 0.0
    for _ in range(HOURLY_MESSAGES_MAX):
        now = throttle.compute_due_time(now)
        throttle.sent.append(now)
    gaps = [after - before for before, after in pairwise(throttle.sent)]
    assert gaps == [INTERVAL_S_MIN] * (HOURLY_MESSAGES_MAX - 1)
    assert throttle.compute_due_time(now) == throttle.sent[0] + HOUR_S
    assert throttle.compute_due_time(now + HOUR_S) == now + HOUR_S + BATCH_WINDOW_S


async def test_another_member_takes_over_when_sending_fails(tmp_path, autojump_clock):
    history, singletons = EventBuilder(), LocalSingletonTasks()
    write_run(history, "ci.yml")
    harness = ServiceHarness(tmp_path, history)
    unreachable, target = FakeTarget(*[UserError("no response")] * 9), FakeTarget()
    async with run_notifier(harness, unreachable, singletons) as first:
        await trio.sleep(BATCH_WINDOW_S + 1)
        assert (first.problem, first.is_leader) == ("no response", False)
        other = replace(first, send=target.send, problem="")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other.run)
            await trio.sleep(600)
            nursery.cancel_scope.cancel()
    assert target.titles == ["acme/app: ci.yml failed on main"]
    assert len(unreachable.errors) == 8


async def test_a_lone_member_retries_with_backoff(tmp_path, autojump_clock):
    history = EventBuilder()
    write_run(history, "ci.yml")
    target = FakeTarget(UserError("no response"), UserError("no response"))
    async with run_notifier(ServiceHarness(tmp_path, history), target) as notifier:
        await trio.sleep(BACKOFF_S)
        assert notifier.problem == "no response"
        await trio.sleep(4 * BACKOFF_S)
        assert notifier.problem == ""
    assert len(target.messages) == 1


async def test_a_failed_note_write_is_retried_without_resending(tmp_path, autojump_clock):
    history = EventBuilder()
    write_run(history, "ci.yml")
    harness, target, errors = ServiceHarness(tmp_path, history), FakeTarget(), [TryLater("busy")] * 2

    async def note(topic, entries):
        if errors:
            raise errors.pop()
        await harness.peer_harness.peer.node.write_notes(topic, entries)

    async with run_notifier(harness, target, note=note):
        await trio.sleep(600)
    assert len(target.messages) == 1
    assert len(harness.peer_harness.replica.state.get_notes(TOPIC)) == 2


async def test_a_change_that_another_member_already_sent_is_skipped(tmp_path, autojump_clock):
    history = EventBuilder()
    run = write_run(history, "ci.yml")
    harness, target = ServiceHarness(tmp_path, history), FakeTarget()
    async with run_notifier(harness, target) as notifier:
        await trio.sleep(BATCH_WINDOW_S / 2)
        (change,) = notifier._pending
        await harness.peer_harness.peer.node.write_notes(TOPIC, {change.subject.key: f"failed {run}"})
        await trio.sleep(600)
    assert target.messages == []


async def test_a_new_target_does_not_receive_old_failures(tmp_path, autojump_clock):
    history = EventBuilder()
    write_run(history, "ci.yml")
    history.write(1, Note(TOPIC, {SINCE_KEY: str(FAILED_MS + 1)}))
    target = FakeTarget()
    async with run_notifier(ServiceHarness(tmp_path, history), target):
        await trio.sleep(600)
    assert target.messages == []


async def test_each_job_that_needs_approval_is_announced_once(tmp_path, autojump_clock):
    job = "{runs-on: ubuntu-latest, environment: prod, steps: [{run: 'true'}], strategy: {matrix: {n: [1, 2]}}}"
    request = SubmitRequest("ci.yml", f"name: Ship\non: push\njobs:\n  deploy: {job}\n", "push")
    harness, target = ServiceHarness(tmp_path), FakeTarget()
    harness.service.values.environments.set("prod", "", EnvironmentRules(approvers=(harness.peer_harness.key.peer_id,)))
    async with harness.peer_harness.start():
        async with run_notifier(harness, target):
            run = (await harness.service.submit(request)).run
            await harness.service.cancel((await harness.service.submit(request)).run, "not needed")
            await trio.sleep(3 * INTERVAL_S_MIN)
        async with run_notifier(harness, target):  # a successor
            await trio.sleep(3 * INTERVAL_S_MIN)
    assert target.titles == ["Ship needs approval"]
    assert f"job deploy waits for approval by here: coterie approve {run[:12]}" in target.messages[0][1].message


async def test_a_sent_failure_that_becomes_cancelled_is_announced_again(tmp_path, autojump_clock):
    history = EventBuilder()
    run = run_of(history.write(1, submit(workflow="ci.yml")))
    first = history.write(1, claim(run))
    second = history.write(1, claim(run, "t", 2, first))
    history.write(1, done(run, second, "failure", attempt=2), time_ms=FAILED_MS)
    history.write(1, Note(TOPIC, {WorkflowSubject("", "ci.yml", "", "push").key: f"failed {run}"}))
    history.write(1, done(run, first, "cancelled"), time_ms=FAILED_MS)
    target = FakeTarget()
    async with run_notifier(ServiceHarness(tmp_path, history), target):
        await trio.sleep(600)
    assert target.titles == ["ci.yml was cancelled"]
    assert "this replaces the provisional result" in target.messages[0][1].message
