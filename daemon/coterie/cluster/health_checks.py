"""Health checks of a daemon and its coterie, with suggested fixes, for the dashboard and `coterie doctor`."""

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median_high, median_low
from typing import Final, Literal

from coterie.cluster.diagnosis.approvers import (
    NEW_APPROVERS_HINT,
    format_lost_approvers,
    has_former_approver,
    select_remaining_approvers,
)
from coterie.cluster.interface import Daemon
from coterie.cluster.members.views import MemberView
from coterie.cluster.secrets.protection import is_restrictive
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.views import EnvironmentView, ValueView
from coterie.cluster.status_views import ClockView, IsolationView, StatusView
from coterie.cluster.triggers.polling_views import DiscoveryView
from coterie.cluster.triggers.views import TriggerServices
from coterie.formats.findings import group_findings, identify_cause
from coterie.formats.humanize import format_binary_size, format_count, format_duration, format_names
from coterie.node.network.addresses import is_loopback
from coterie.node.network.path_advice import RELAY_HINT, Member
from coterie.node.network.report import NetworkReport
from coterie.node.network.verdict import Verdict, build_verdict, find_limited_relays
from coterie.node.peer.peer import DUPLICATE_IDENTITY_HINT
from coterie.sandbox.isolation.strict import UNTRUSTED_DECLINED
from coterie.system.locations import TESTNET_NAME
from coterie_protocols.presence.member_clocks import SKEW_TOLERANCE_MS
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.sync.messages import FORMATS_VERSION, MEMBER_VERSION_MIN
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE

SINGLE_MACHINE = "single machine"
CLOCK_SKEW_WARN_S: Final = SKEW_TOLERANCE_MS / 1000
"""The clock skew that causes a warning. The measured skew includes the transit time of an announcement."""

GITHUB_STATUS_HINT: Final = "run `coterie github status`"
REPOSITORY_LIST_HINT: Final = "see: coterie repository list"


@dataclass(frozen=True, slots=True)
class CheckView:
    """The result of one health check. `fix` suggests a remedy unless the level is `ok`."""

    name: str
    level: Literal["ok", "warn", "fail"]
    value: str
    fix: str = ""


@dataclass(frozen=True, slots=True)
class ChecksView:
    """The results of all health checks."""

    checks: tuple[CheckView, ...]
    schema: Literal["coterie.checks/1"] = "coterie.checks/1"


@dataclass(frozen=True, slots=True)
class HealthChecks:
    """The health checks of a daemon and of its optional components."""

    daemon: Daemon
    report: Callable[[], NetworkReport] | None = None
    triggers: TriggerServices | None = None
    sharing: SharedValueService | None = None
    feature_checks: Sequence[Callable[[], Iterable[CheckView]]] = ()

    def run_checks(self) -> ChecksView:
        return ChecksView(tuple(self._iter_checks()))

    def _iter_checks(self) -> Iterator[CheckView]:
        status, members = self.daemon.get_status(), self.daemon.list_members()
        if status.twin:
            message = f"another machine is using this machine's key: {status.twin}; neither accepts new jobs"
            yield CheckView("same key", "fail", message, DUPLICATE_IDENTITY_HINT)
        if status.isolation is not None:
            yield check_isolation(status.isolation)
        yield from check_draining(members)
        if status.unverified_removal:
            yield CheckView("members", "fail", status.unverified_removal, "for the steps, run: coterie recovery status")
        else:
            yield check_members(members)
            yield from check_releases(status, members)
            yield from check_voters(status)
        yield from check_time_sync(members)
        if self.triggers is not None:
            yield from self._check_secrets(self.triggers)
            yield from self._check_local_secrets(self.triggers) if status.members > 1 else ()
            yield from _check_added(self.triggers)
        yield from self._check_environments(members)
        yield from self._check_patterns()
        # Every testnet depends on one computer, and has nothing to protect.
        is_testnet = status.coterie_name == TESTNET_NAME and all(map(is_loopback, status.addresses))
        for check in self.feature_checks:
            yield from (item for item in check() if not is_testnet or item.name != SINGLE_MACHINE)
        if self.report is not None:
            report, others = self.report(), list_other_members(members)
            yield from check_dht(report)
            verdict = build_verdict(report, others, status.peer)
            yield from check_reachability(verdict, all_connected=status.connected == len(others))
            for trouble in find_limited_relays(report, others):
                yield CheckView("relay", "warn", trouble.what, trouble.fix)
        yield check_clock(self.daemon.get_clock())
        if status.found_bytes:
            message = (
                f"{format_binary_size(status.found_bytes)} of files from earlier runs are retained until "
                f"you choose what to do"
            )
            yield CheckView(
                "old files",
                "warn",
                message,
                "run `coterie disk free` to expire them by age, or set `keep: all` to retain them",
            )

    def _check_environments(self, members: Sequence[MemberView]) -> Iterator[CheckView]:
        """Suggest protecting the environments that have rules or secrets, unless they are protected by default."""
        rules, secrets = self.daemon.environments.list(), self.daemon.get_value_store("secrets").list()
        if (sharing := self.sharing) is not None:
            rules = (*rules, *(item for item in sharing.list_environments() if not item.is_orphaned))
            secrets = (*secrets, *(item for item in sharing.list_values("secret") if not item.is_orphaned))
            for repository, name in sharing.list_unshared_rules():
                message = f"the rules of {name} are local, so they do not protect its shared secrets on other machines"
                yield CheckView("environment rules", "fail", message, sharing.advise_sharing(repository, name))
            for problem, fix in sharing.explain_closed_environments():
                yield CheckView("environment rules", "fail", problem, fix)
        roles = {(member.peer, role) for member in members for role in member.roles}
        orphaned = {
            item.name
            for item in rules
            if item.approvers
            and not select_remaining_approvers(item.approvers, lambda peer, role: (peer, role) in roles)
        }
        if orphaned:
            yield CheckView("approvers", "warn", format_lost_approvers(sorted(orphaned)), NEW_APPROVERS_HINT)
        peers = {member.peer for member in members}
        if outdated := {item.name for item in rules if has_former_approver(item.approvers, peers)} - orphaned:
            message = f"a removed machine is still listed as an approver of {format_names(sorted(outdated))}"
            yield CheckView("approvers", "warn", message, "repeat `coterie environment set NAME` without it")
        used = {
            (item.repository, item.environment) for item in secrets if item.environment not in ("", DEPENDABOT_SCOPE)
        }
        marked = {(item.repository, item.name) for item in rules if item.protected is not None}
        names = {
            name
            for repository, name in used | {(item.repository, item.name) for item in rules}
            if marked.isdisjoint({(repository, name), ("", name)})
            and not (sharing is not None and sharing.is_shared_by_default(repository))  # an added repository
        }
        if names:
            risk = "so a deployment can run twice, except in added repositories"
            message = f"not marked as protected, {risk}: {format_names(sorted(names))}"
            fix = "run `coterie environment set NAME` with its rules, and --protected or --no-protected"
            yield CheckView("environments", "warn", message, fix)

    def _check_patterns(self) -> Iterator[CheckView]:
        """Name the entries that only look as if they applied to a pattern."""
        entries: dict[str, Sequence[ValueView | EnvironmentView]] = {
            "secret": self.daemon.get_value_store("secrets").list(),
            "variable": self.daemon.get_value_store("variables").list(),
            "environment": self.daemon.environments.list(),
        }
        for kind, items in entries.items():
            names = {
                f"{item.name} of {item.repository}" for item in items if "*" in item.repository and not item.is_pattern
            }
            if names:
                message = (
                    f"no run uses the {kind} {', '.join(sorted(names))}: its pattern is invalid, or predates 0.5.0"
                )
                fix = f"repeat `coterie {kind} set` with --repository 'HOST/OWNER/*', or run `coterie {kind} remove`"
                yield CheckView("patterns", "warn", message, fix)

    def _check_secrets(self, triggers: TriggerServices) -> Iterator[CheckView]:
        """Warn about secrets that are not bound to a repository.

        Anyone who can push to a watched repository can read these secrets.
        """
        watched = [item.repository for item in triggers.repositories.list_repositories() if item.looked_at or item.refs]
        secrets = [item for item in self.daemon.get_value_store("secrets").list() if not item.repository]
        restricted = _list_restricted(self.daemon.environments.list())
        exposed = [item for item in secrets if item.environment not in restricted]
        if self.sharing is not None:
            shared_rules = _list_restricted(self.sharing.list_environments())
            shared = self.sharing.list_values("secret")
            exposed += [item for item in shared if not item.repository and item.environment not in shared_rules]
        names = sorted({item.name for item in exposed})
        if watched and names:
            message = f"{', '.join(names)}: readable by anyone who can push to {', '.join(watched)}"
            yield CheckView("secrets", "warn", message, format_restriction_fix(exposed))
        elif watched:
            yield CheckView("secrets", "ok", "no secret is available to all repositories and branches")

    def _check_local_secrets(self, triggers: TriggerServices) -> Iterator[CheckView]:
        """Warn about local secrets of repositories that another member may poll."""
        repositories = [item for item in triggers.repositories.list_repositories() if item.host_type != "directory"]
        bound_names = {name for item in repositories for name in item.bound_names}
        secrets = self.daemon.get_value_store("secrets").list()
        if names := sorted({item.name for item in secrets if item.repository in bound_names or item.is_pattern}):
            message = f"{', '.join(names)}: stored only on this machine, and empty whenever another machine polls"
            yield CheckView("local secrets", "warn", message, "run `coterie secret share NAME --repository REPO`")


def _check_added(triggers: TriggerServices) -> Iterator[CheckView]:
    """Report each cause once, with the repositories that it affects."""
    outages, patterns = triggers.find_outages(), triggers.repositories.list_patterns()
    yield from _group_checks("fail", outages.items(), REPOSITORY_LIST_HINT)
    if triggers.forge_status is not None:
        yield from check_repositories(triggers.forge_status.status(), outages)
    warnings = ((item.repository, text) for item in triggers.repositories.list_repositories() for text in item.warnings)
    fix = "follow that advice; it is checked again within an hour"
    yield from _group_checks("warn", _exclude_outages(warnings, outages), fix)
    findings = [(item.pattern, problem) for item in patterns for problem in item.problems]
    findings += [(item.repository, "waiting for an admin") for pattern in patterns for item in pattern.waiting]
    yield from _group_checks("warn", _exclude_outages(findings, outages), REPOSITORY_LIST_HINT)


def _exclude_outages(findings: Iterable[tuple[str, str]], outages: Mapping[str, str]) -> list[tuple[str, str]]:
    causes = {identify_cause(*outage) for outage in outages.items()}
    return [finding for finding in findings if identify_cause(*finding) not in causes]


def _group_checks(level: Literal["warn", "fail"], findings: Iterable[tuple[str, str]], fix: str) -> list[CheckView]:
    return [CheckView("repositories", level, line, fix) for line in group_findings(findings)]


def _list_restricted(environments: Sequence[EnvironmentView]) -> set[str]:
    """Return the environments whose rules for all repositories keep out some pushes."""
    return {item.name for item in environments if not item.repository and is_restrictive(item)}


def format_restriction_fix(secrets: Sequence[ValueView]) -> str:
    """Return how to restrict secrets to one repository without changing which of its jobs get them."""
    fixes = ["run `coterie secret set NAME --repository REPO`, then `coterie secret remove NAME`"]
    for scope in sorted({item.environment for item in secrets} - {""}):
        names = ", ".join(sorted({item.name for item in secrets if item.environment == scope}))
        option = "--dependabot" if scope == DEPENDABOT_SCOPE else f"--environment {shlex.quote(scope)}"
        fixes.append(f"for {names}, add `{option}` to both commands")
    return "; ".join(fixes)


def check_isolation(isolation: IsolationView) -> CheckView:
    """Report the isolation level of jobs. Warn if a stronger level is unavailable, and fail if no job can run."""
    declined = "".join(isolation.meaning.partition(UNTRUSTED_DECLINED)[1:])
    if isolation.problem:
        level: Literal["warn", "fail"] = "fail" if isolation.level == "none" else "warn"
        return CheckView("isolation", level, f"{isolation.level}: {isolation.problem}{declined}", isolation.remedy)
    if isolation.refused:
        reasons = [
            f"{stronger_level} is unavailable on this machine: {reason}"
            for stronger_level, reason in isolation.refused.items()
        ]
        return CheckView("isolation", "warn", "; ".join([isolation.level, *reasons]) + declined, isolation.remedy)
    if isolation.loss:
        loss = isolation.loss.removesuffix(UNTRUSTED_DECLINED)
        return CheckView("isolation", "warn", f"{isolation.level}: {loss}{declined}", isolation.remedy)
    return CheckView("isolation", "ok", f"{isolation.level}: {isolation.meaning}")


def check_draining(members: Sequence[MemberView]) -> Iterator[CheckView]:
    """Report the members that are draining."""
    draining = [member for member in members if member.draining and member.state in ("self", "alive")]
    if any(member.state == "self" for member in draining):
        yield CheckView("draining", "warn", "this machine is draining", "to resume, run `coterie peer drain --end`")
    if others := [member.name for member in draining if member.state != "self"]:
        message = f"other machines are draining: {format_names(others)}"
        yield CheckView("draining", "warn", message, "run `coterie status` on those machines")


def check_members(members: Sequence[MemberView]) -> CheckView:
    """Report whether the other members are online and connected."""
    others = _list_expected(members)
    connected = sum(member.connected for member in others)
    message = f"{connected} of {len(others)} other machines connected"
    if offline := [member.name for member in others if member.state in ("gone", "suspect")]:
        return CheckView(
            "members",
            "warn",
            f"{message}; offline: {format_names(offline)}",
            "start them, or see `coterie network status`; if they are lost, run: coterie recovery status",
        )
    if others and not connected:
        fix = "run `coterie network status`"
        return CheckView("members", "warn", message, fix)
    return CheckView("members", "ok", message if others else "no other machines; add one with `coterie invite`")


def check_releases(status: StatusView, members: Sequence[MemberView]) -> Iterator[CheckView]:
    """Name the machines that keep all work from starting, or else those that take no new commands, lists and maps."""
    oldest = name_release(MEMBER_VERSION_MIN)
    workers = (member for member in _list_expected(members) if "work" in member.roles)
    if status.to_upgrade:
        message = f"no work starts until these machines run {oldest} or later: {format_names(status.to_upgrade)}"
        yield CheckView(
            "releases", "fail", message, "run `coterie peer upgrade HOST...`, or `coterie peer remove NAME`"
        )
    elif older := [member.name for member in workers if member.version == oldest]:
        release = name_release(FORMATS_VERSION)
        message = f"these machines take no new commands, lists or maps until they run {release}: {format_names(older)}"
        yield CheckView("releases", "warn", message, "run: coterie peer upgrade HOST...")


def check_voters(status: StatusView) -> Iterator[CheckView]:
    """Report whether results can become final and protected jobs can start."""
    if status.lacks_history:
        message = "this machine has lost its history, so results stay provisional and protected jobs wait"
        yield CheckView("voters", "warn", message, "start the other machines, or run: coterie recovery status")
    elif status.missing_voters:
        message = "no quorum: results stay provisional, and protected jobs wait"
        fix = (
            f"start {format_names(status.missing_voters)}; if they are often offline, choose voters that stay on, who "
            "take over once the quorum is back: coterie voters set NAME...; "
            "if they are lost, run: coterie recovery status"
        )
        yield CheckView("voters", "warn", message, fix)
    elif status.voters_warning:
        yield CheckView("voters", "warn", status.voters_warning, status.voters_fix)
    elif status.voters:
        yield CheckView("voters", "ok", f"{format_names(status.voters)}; a quorum is reachable")


def check_time_sync(members: Sequence[MemberView]) -> Iterator[CheckView]:
    """Compare this machine's time with that of connected members. Invitations and schedules need accurate time."""
    measured = [(member.name, member.ahead_s) for member in members if member.connected and member.ahead_s is not None]
    if not (offsets := [offset_s for _, offset_s in measured]):
        return
    ahead_s = min(median_low(offsets), median_high(offsets), key=abs)  # if members disagree, trust the majority
    if abs(ahead_s) < CLOCK_SKEW_WARN_S:
        if wrong := [name for name, offset_s in measured if abs(offset_s) >= CLOCK_SKEW_WARN_S]:
            message = f"the clocks of these machines disagree with the others: {format_names(wrong)}"
            yield CheckView("time", "warn", message, "run `timedatectl set-ntp true` on those machines")
        else:
            yield CheckView("time", "ok", "in sync")
        return
    message = (
        f"this machine's clock is {format_duration(abs(ahead_s))} "
        f"{'behind' if ahead_s > 0 else 'ahead of'} the other machines"
    )
    yield CheckView("time", "warn", message, "run `timedatectl set-ntp true`, or check the other machines' clocks")


def check_repositories(discovery: DiscoveryView, outages: Mapping[str, str] = {}) -> Iterator[CheckView]:
    """Report the owners, repositories, webhook and runner queues that have errors, except for the `outages`."""
    sources = [(view.owner, view.problem) for view in discovery.owners]
    sources += [(view.repository, view.problem) for view in discovery.repositories]
    sources += [(view.address, view.problem) for view in (discovery.webhook,) if view is not None]
    findings = ((source, problem) for source, problem in sources if problem and source not in outages)
    yield from _group_checks("warn", _exclude_outages(findings, outages), GITHUB_STATUS_HINT)
    if sources and not outages and not any(problem for _, problem in sources):
        yield CheckView("repositories", "ok", "all were polled successfully")
    for queue in discovery.runner_queues:
        problem = queue.problem
        if queue.is_unread:
            problem = f"not responding for {queue.silent_s or 0:.0f} s: {problem or 'no response'}"
        if problem:
            yield CheckView(
                "runners", "warn", f"{queue.place} ({queue.label}): {problem}", "run `coterie github status`"
            )


def list_other_members(members: Sequence[MemberView]) -> list[Member]:
    """Return what the network's diagnosis needs to know about the other members."""
    others = _list_expected(members)
    return [Member(member.peer, member.name or member.peer, member.state == "alive") for member in others]


def _list_expected(members: Sequence[MemberView]) -> list[MemberView]:
    """Return the other members, without the temporary ones that have vanished."""
    others = (member for member in members if member.state != "self")
    return [member for member in others if member.state == "alive" or not member.is_temporary]


def check_reachability(verdict: Verdict, all_connected: bool) -> Iterator[CheckView]:
    """Report whether other members can connect. Problems are ignored while all members are connected."""
    if all_connected or verdict.reach in ("anywhere", "likely", "relayed"):
        advice = f"; for machines on other networks, {RELAY_HINT}" if verdict.reach == "nearby" else ""
        yield CheckView("network", "ok", verdict.how + advice)
        return
    for trouble in verdict.troubles:
        yield CheckView("network", "warn", trouble.what, trouble.fix)


def check_dht(report: NetworkReport) -> Iterator[CheckView]:
    """Warn if the DHT is enabled, but no IPFS node has responded since the daemon started searching."""
    if report.dht and not report.dht.peers and report.bootstrap and report.bootstrap.last_age_s is not None:
        message = "no IPFS node responds, so machines on other networks cannot be found through the DHT"
        fix = "list a reachable machine or your own IPFS node in `bootstrap`; the public ones may have shut down"
        yield CheckView("ipfs nodes", "warn", message, fix)


def check_clock(clock: ClockView) -> CheckView:
    """Report whether any events are waiting for missing parents."""
    if clock.pending:
        message = f"{format_count(clock.pending, 'event')} waiting for missing parent events"
        return CheckView("clock", "warn", message, "make sure that a machine with the missing events is online")
    return CheckView("clock", "ok", f"{format_count(clock.events, 'event')}, {format_count(len(clock.heads), 'head')}")
