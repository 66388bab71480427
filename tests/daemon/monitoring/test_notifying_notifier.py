"""Tests that a target hears of each change once: joined, within limits, and from another member if this one fails."""

from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import pairwise

import pytest
import trio

from coterie.monitoring.notifications.notification import CHANGES_MAX, HOURLY_MESSAGES_MAX
from coterie.monitoring.notifications.notifier import (
    BACKOFF_S,
    BATCH_WINDOW_S,
    HOUR_S,
    INTERVAL_S_MIN,
    SINCE_KEY,
    NotificationThrottle,
    Notifier,
)
from coterie.monitoring.notifications.result_changes import NotificationFilter
from coterie.monitoring.notifications.summarizer import ChangeSummarizer
from coterie_protocols.clock.ops import Note, RunFacts
from coterie_protocols.errors import TryLater, UserError
from protocols.building import Pen, claim, done, run_of, submit
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness

TOPIC = "notify x"
BEGUN_MS = 500
FAILED_MS = 1_000


class Target:
    """Keeps the messages; `refuses` has the errors of the next tries."""

    def __init__(self, *refuses):
        self.refuses, self.told = list(refuses), []

    async def send(self, message):
        await trio.lowlevel.checkpoint()
        if self.refuses:
            raise self.refuses.pop(0)
        self.told.append((trio.current_time(), message))
        return "200 OK"

    @property
    def titles(self):
        return [message.title for _, message in self.told]


def failed(pen, workflow, status="failure"):
    """A run that peer 1 has ended."""
    facts = RunFacts("github.com/acme/app", "refs/heads/main", workflow=workflow)
    run = run_of(pen.write(1, replace(submit(workflow=workflow), facts=facts)))
    pen.write(1, done(run, pen.write(1, claim(run)), status), time_ms=FAILED_MS)
    return run


@asynccontextmanager
async def notifying(house, target, duties=None, note=None):
    """A notifier beside a peer that runs."""
    notifier = Notifier(
        topic=TOPIC,
        display_name="https://…",
        scope=NotificationFilter(),
        replica=house.peer_harness.replica,
        watch=house.peer_harness.peer.changes.watch,
        duties=duties or LocalSingletonTasks(),
        summarize=ChangeSummarizer(house.service, lambda peer: "here").summarize,
        write_notes=note or house.peer_harness.peer.write_notes,
        send=target.send,
        get_names=lambda: ("home", "here"),
        started_ms=BEGUN_MS,
        wall_ms=lambda: FAILED_MS,
    )
    async with house.peer_harness.start() as nursery:
        nursery.start_soon(notifier.run)
        yield notifier


async def test_a_failure_is_told_soon_and_noted(tmp_path, autojump_clock):
    pen = Pen()
    run = failed(pen, "ci.yml")
    house, target = ServiceHarness(tmp_path, pen), Target()
    began = trio.current_time()
    async with notifying(house, target):
        await trio.sleep(600)
    ((at, message),) = target.told
    assert at - began == pytest.approx(BATCH_WINDOW_S, abs=1)
    assert (message.title, message.coterie, message.machine) == ("ci.yml failed on main", "home", "here")
    assert [(each.run, each.result) for each in message.changes] == [(run, "failed")]
    noted = {note.text for note in house.peer_harness.replica.state.get_notes(TOPIC).values()}
    assert noted == {str(BEGUN_MS), f"failed {run}"}


async def test_a_note_that_makes_no_sense_stops_nobody(tmp_path, autojump_clock):
    pen = Pen()
    pen.write(1, Note(TOPIC, {SINCE_KEY: "yesterday"}))
    failed(pen, "ci.yml")
    target = Target()
    async with notifying(ServiceHarness(tmp_path, pen), target):
        await trio.sleep(600)
    assert target.titles == ["ci.yml failed on main"]


async def test_a_successor_repeats_what_was_sent_and_not_noted_under_the_same_id(tmp_path, autojump_clock):
    async def lost(topic, texts):
        if SINCE_KEY not in texts:
            await trio.sleep_forever()  # the teller dies here

    pen = Pen()
    failed(pen, "ci.yml")
    house, target = ServiceHarness(tmp_path, pen), Target()
    async with notifying(house, target, note=lost):
        await trio.sleep(600)
    async with notifying(ServiceHarness(tmp_path / "successor", pen), target):
        await trio.sleep(600)
    (_, first), (_, second) = target.told
    assert first.id == second.id


async def test_changes_of_a_minute_are_joined_and_what_is_cut_off_is_counted(tmp_path, autojump_clock):
    pen = Pen()
    for number in range(CHANGES_MAX + 2):
        failed(pen, f"{number}.yml")
    target = Target()
    async with notifying(ServiceHarness(tmp_path, pen), target):
        await trio.sleep(600)
    ((_, message),) = target.told
    assert message.title == f"{CHANGES_MAX} workflows failed, 2 more changed"
    assert (len(message.changes), message.changes_left_out) == (CHANGES_MAX, 2)
    assert "2 earlier ones are left out, since a message has 10 at most" in message.message


async def test_an_hour_has_a_limit_and_the_message_that_waited_names_it(tmp_path, autojump_clock):
    pen = Pen()
    failed(pen, "ci.yml")
    target, began = Target(), trio.current_time()
    async with notifying(ServiceHarness(tmp_path, pen), target) as notifier:
        notifier._throttle.sent.extend([began] * HOURLY_MESSAGES_MAX)
        await trio.sleep(2 * HOUR_S)
    ((at, message),) = target.told
    assert at - began == pytest.approx(HOUR_S, abs=1)
    assert f"waited for 60 min, since there are {HOURLY_MESSAGES_MAX} messages an hour at most" in message.message


def test_messages_are_a_minute_apart_and_twenty_an_hour_at_most():
    pacing, now = NotificationThrottle(), 0.0
    for _ in range(HOURLY_MESSAGES_MAX):
        now = pacing.compute_due_time(now)
        pacing.sent.append(now)
    apart = [after - before for before, after in pairwise(pacing.sent)]
    assert apart == [INTERVAL_S_MIN] * (HOURLY_MESSAGES_MAX - 1)
    assert pacing.compute_due_time(now) == pacing.sent[0] + HOUR_S
    assert pacing.compute_due_time(now + HOUR_S) == now + HOUR_S + BATCH_WINDOW_S


async def test_where_sending_fails_another_member_has_its_turn(tmp_path, autojump_clock):
    pen, duties = Pen(), LocalSingletonTasks()
    failed(pen, "ci.yml")
    house = ServiceHarness(tmp_path, pen)
    cut_off, target = Target(*[UserError("no answer")] * 9), Target()
    async with notifying(house, cut_off, duties) as first:
        await trio.sleep(BATCH_WINDOW_S + 1)
        assert (first.problem, first.is_leader) == ("no answer", False)
        other = replace(first, send=target.send, problem="")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other.run)
            await trio.sleep(600)
            nursery.cancel_scope.cancel()
    assert target.titles == ["ci.yml failed on main"]
    assert len(cut_off.refuses) == 8


async def test_one_member_alone_tries_again_later(tmp_path, autojump_clock):
    pen = Pen()
    failed(pen, "ci.yml")
    target = Target(UserError("no answer"), UserError("no answer"))
    async with notifying(ServiceHarness(tmp_path, pen), target) as notifier:
        await trio.sleep(BACKOFF_S)
        assert notifier.problem == "no answer"
        await trio.sleep(4 * BACKOFF_S)
        assert notifier.problem == ""
    assert len(target.told) == 1


async def test_what_cannot_be_noted_at_once_is_noted_later_and_told_once(tmp_path, autojump_clock):
    pen = Pen()
    failed(pen, "ci.yml")
    house, target, refuses = ServiceHarness(tmp_path, pen), Target(), [TryLater("busy")] * 2

    async def note(topic, texts):
        if refuses:
            raise refuses.pop()
        await house.peer_harness.peer.write_notes(topic, texts)

    async with notifying(house, target, note=note):
        await trio.sleep(600)
    assert len(target.told) == 1
    assert len(house.peer_harness.replica.state.get_notes(TOPIC)) == 2


async def test_what_another_member_told_meanwhile_is_left_to_it(tmp_path, autojump_clock):
    pen = Pen()
    run = failed(pen, "ci.yml")
    house, target = ServiceHarness(tmp_path, pen), Target()
    async with notifying(house, target) as notifier:
        await trio.sleep(BATCH_WINDOW_S / 2)
        (change,) = notifier._pending
        await house.peer_harness.peer.write_notes(TOPIC, {change.subject.key: f"failed {run}"})
        await trio.sleep(600)
    assert target.told == []


async def test_old_failures_are_no_news_to_a_new_target(tmp_path, autojump_clock):
    pen = Pen()
    failed(pen, "ci.yml")
    pen.write(1, Note(TOPIC, {SINCE_KEY: str(FAILED_MS + 1)}))
    target = Target()
    async with notifying(ServiceHarness(tmp_path, pen), target):
        await trio.sleep(600)
    assert target.told == []
