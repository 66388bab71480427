"""Judges how a daemon and its coterie fare, for the page and `coterie doctor`: what is not well, and what helps."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from statistics import median_high, median_low
from typing import Final, Literal

from coterie.cluster.interface import Daemon
from coterie.cluster.triggers.polling_views import DiscoveryView
from coterie.cluster.triggers.views import Triggers
from coterie.cluster.views import ClockView, IsolationView, MemberView
from coterie.formats.humanize import count, duration, listed
from coterie.monitoring.notifications.views import NotificationsView, Notifying, PingView, TargetView
from coterie.network.report import NetworkReport
from coterie.network.verdict import Verdict, judge
from coterie.peer.peer import TWIN_HINT
from coterie.sandbox.processes.limits import size_text

CLOCK_WRONG_S: Final = 60.0
"""The difference from which on a clock is wrong: the measured one includes the way of an announcement."""

GITHUB: Final = "see: coterie github status"


@dataclass(frozen=True, slots=True)
class CheckView:
    """A finding: the thing that was looked at, its state, and for all but `ok` a remedy."""

    name: str
    level: Literal["ok", "warn", "fail"]
    value: str
    fix: str = ""


@dataclass(frozen=True, slots=True)
class ChecksView:
    """All findings."""

    checks: tuple[CheckView, ...]
    schema: Literal["coterie.checks/1"] = "coterie.checks/1"


@dataclass(frozen=True, slots=True)
class Checks:
    """Looks at a daemon, and at those parts of it that there are."""

    daemon: Daemon
    report: Callable[[], NetworkReport] | None = None
    triggers: Triggers | None = None
    notifying: Notifying | None = None

    def look(self) -> ChecksView:
        """Makes all checks, now."""
        return ChecksView(tuple(self._all()))

    def _all(self) -> Iterator[CheckView]:
        status, members = self.daemon.status(), self.daemon.members()
        if status.twin:
            told = f"another machine has the key of this one: {status.twin}; both take nothing new"
            yield CheckView("same key", "fail", told, TWIN_HINT)
        if status.isolation is not None:
            yield isolation_check(status.isolation)
        yield from draining_checks(members)
        yield members_check(members)
        yield from time_check(members)
        if self.triggers is not None:
            yield from self._secrets(self.triggers)
            if self.triggers.discovering is not None:
                yield from repositories_checks(self.triggers.discovering.status())
        if self.notifying is not None:
            yield from notifications_checks(self.notifying.status())
        if self.report is not None:
            others = status.members - 1
            yield from reach_checks(judge(self.report(), others), everybody=status.connected == others)
        yield clock_check(self.daemon.clock())
        if status.found_bytes:
            told = f"{size_text(status.found_bytes)} of earlier runs stay until you decide"
            yield CheckView("old files", "warn", told, "`coterie disk free` lets them go by age, `keep: all` keeps all")

    def _secrets(self, triggers: Triggers) -> Iterator[CheckView]:
        """While a repository is watched, whoever can push there reads what is open to all."""
        watched = [each.repository for each in triggers.watching.watched()]
        secrets = [each for each in self.daemon.kept("secrets").list() if not each.repository]
        ruled = {each.name for each in self.daemon.environments.list() if not each.repository}
        names = sorted({each.name for each in secrets if each.environment not in ruled})
        if watched and names:
            told = f"{', '.join(names)}: open to whoever can push to {', '.join(watched)}"
            fix = "coterie secret set NAME --repository REPO, then: coterie secret remove NAME"
            yield CheckView("secrets", "warn", told, fix)
        elif watched:
            yield CheckView("secrets", "ok", "none is open to all repositories and branches")


def isolation_check(isolation: IsolationView) -> CheckView:
    """The level that jobs get; a warning where a better one is denied, and a failure where none may run."""
    if isolation.problem:
        level: Literal["warn", "fail"] = "fail" if isolation.level == "none" else "warn"
        return CheckView("isolation", level, f"{isolation.level}: {isolation.problem}", isolation.remedy)
    if isolation.refused:
        why = [f"{better} does not work here: {reason}" for better, reason in isolation.refused.items()]
        return CheckView("isolation", "warn", "; ".join([isolation.level, *why]), isolation.remedy)
    return CheckView("isolation", "ok", f"{isolation.level}: {isolation.meaning}")


def draining_checks(members: Sequence[MemberView]) -> Iterator[CheckView]:
    """Names the machines that take nothing new."""
    draining = [each for each in members if each.draining and each.state in ("self", "alive")]
    if any(each.state == "self" for each in draining):
        yield CheckView("draining", "warn", "this machine takes nothing new", "until: coterie peer drain --end")
    if others := [each.name for each in draining if each.state != "self"]:
        told = f"others that take nothing new: {listed(others)}"
        yield CheckView("draining", "warn", told, "see `coterie status` there")


def members_check(members: Sequence[MemberView]) -> CheckView:
    """Are the others there?"""
    others = [each for each in members if each.state != "self"]
    connected = sum(each.connected for each in others)
    told = f"{connected} of {len(others)} others connected"
    if away := [each.name for each in others if each.state in ("gone", "suspect")]:
        return CheckView("members", "warn", f"{told}; away: {listed(away)}", "start them, or look at their network")
    if others and not connected:
        fix = "look at firewalls, and at the addresses in `coterie status`"
        return CheckView("members", "warn", told, fix)
    return CheckView("members", "ok", told if others else "alone; bring others in with `coterie invite`")


def time_check(members: Sequence[MemberView]) -> Iterator[CheckView]:
    """Compares clocks, by which invitations end and schedules begin. Acts of connected members tell of theirs."""
    known = [each.ahead_s for each in members if each.connected and each.ahead_s is not None]
    if not known:
        return
    ahead_s = min(median_low(known), median_high(known), key=abs)  # where members differ, most of them are right
    if abs(ahead_s) < CLOCK_WRONG_S:
        yield CheckView("time", "ok", "as the others have it")
        return
    told = f"this machine's clock is {duration(abs(ahead_s))} {'behind' if ahead_s > 0 else 'ahead of'} the others'"
    yield CheckView("time", "warn", told, "have it set: timedatectl set-ntp true (or look at theirs)")


def repositories_checks(discovery: DiscoveryView) -> Iterator[CheckView]:
    """Names the places that could not be asked for workflows and jobs."""
    places = [(each.owner, each.problem) for each in discovery.owners]
    places += [(each.repository, each.problem) for each in discovery.repositories]
    places += [(each.address, each.problem) for each in (discovery.webhook,) if each is not None]
    for place, problem in places:
        if problem:
            yield CheckView("repositories", "warn", f"{place}: {problem}", GITHUB)
    if places and not any(problem for _, problem in places):
        yield CheckView("repositories", "ok", "all could be looked at")
    for queue in discovery.runner_queues:
        problem = queue.problem
        if queue.is_unread:
            problem = f"not read for {queue.silent_s or 0:.0f} s: {problem or 'no answer'}"
        if problem:
            yield CheckView(
                "runners", "warn", f"{queue.place} ({queue.label}): {problem}", "see: coterie github status"
            )


def notifications_checks(told: NotificationsView) -> Iterator[CheckView]:
    """Names the targets and pings that could not be told of workflows."""
    targets: tuple[TargetView | PingView, ...] = (*told.targets, *told.pings)
    for each in targets:
        if each.problem:
            yield CheckView("notifications", "warn", f"{each.target}: {each.problem}", each.hint)
    if targets and not any(each.problem for each in targets):
        names = ", ".join(dict.fromkeys(each.target for each in targets))
        yield CheckView("notifications", "ok", f"go to {names}")


def reach_checks(verdict: Verdict, everybody: bool) -> Iterator[CheckView]:
    """Can others connect? With a connection to everybody it does not matter that some could not."""
    if everybody or verdict.reach in ("anywhere", "likely", "relayed"):
        yield CheckView("network", "ok", verdict.how)
        return
    for trouble in verdict.troubles:
        yield CheckView("network", "warn", trouble.what, trouble.fix)


def clock_check(clock: ClockView) -> CheckView:
    """Are all events there that others name?"""
    if clock.pending:
        told = f"{count(clock.pending, 'event')} wait for others"
        return CheckView("clock", "warn", told, "see that a peer that has them is up")
    return CheckView("clock", "ok", f"{count(clock.events, 'event')}, {count(len(clock.heads), 'head')}")
