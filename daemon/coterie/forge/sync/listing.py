"""The view of a repository in `coterie repository list`, which any member can build from the clock."""

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from coterie.cluster.repository_records import read_notes
from coterie.cluster.triggers.polling_views import ChangeView, ReasonView, RepositoryReasonsView
from coterie.cluster.triggers.registered_repositories import RegisteredFile
from coterie.cluster.triggers.views import RepositoryView
from coterie.cluster.workflow_modes import OTHERS, get_file_name, get_mode, list_interrupted, read_modes
from coterie.forge.client.responses import SHARED_TOKEN, STORED_TOKEN
from coterie.forge.credentials.tokens import format_token_advice, needs_new_token
from coterie.forge.events.reasons import read_records
from coterie.forge.repositories.cursors import SharedCursors
from coterie.forge.repositories.repository_sync import UNSERVED_KEY, SyncState
from coterie.forge.sync.added_poller import READY, read_pollers
from coterie.forge.sync.shared_repositories import format_share_command, is_shared
from coterie.formats.findings import format_on_machine, is_rejected_token
from coterie.formats.humanize import format_names
from coterie.node.interface import Node
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import PROBLEMS, REPORT_PROBLEMS, Repository, build_topic

_OPEN_PULL_REQUEST = re.compile(r"pull/([0-9]+)/head")
"""The cursor that exists while a pull request is open."""
WARNINGS: Final = "warnings"
"""The subject of the topic with the results of a repository's audit."""
EXPIRY_PREFIX: Final = "expiry/"
"""Followed by a member's ID, the key of the date on which its token expires, if that is soon."""
APP_PREFIX: Final = "app/"
"""Followed by a member's ID, the key of the GitHub App with which it reports, if any."""
MEMBER_PREFIXES: Final = (EXPIRY_PREFIX, APP_PREFIX)


def get_poll_time(state: SyncState | None, poller: PeerId | None, me: PeerId) -> int:
    """Return the time of a repository's last poll, or 0 if this machine does not know it."""
    return state.at_ms if state and poller in (None, me) else 0


def build_repository_view(
    node: Node, repository: Repository, poller: PeerId | None, state: SyncState | None, local_problem: str = ""
) -> RepositoryView:
    """Return a repository's view. `state` is this machine's last sync, and `poller` the member that polls it."""
    notes = read_notes(node, build_topic(repository.id, PROBLEMS))
    if state is not None and poller == node.me and state.at_ms:  # these are not truncated
        notes = {key: text for key, text in state.problems.items() if text}
    if poller is not None and read_pollers(node, repository).get(poller, READY) != READY:
        notes.pop("poll", None)  # its status is newer, because a poll can fail before it gets to a sync
    unserved, poll_problem = notes.pop(UNSERVED_KEY, ""), local_problem or notes.pop("poll", "")
    access_problems = tuple(list_access_problems(node, repository, poller))
    is_repeated = any(poll_problem[:100] in problem for problem in access_problems)
    notes.pop("poll", None)
    problems = (*access_problems, *([poll_problem] if poll_problem and not is_repeated else ()), *notes.values())
    problems = tuple(add_token_advice(problem, repository) for problem in problems)
    get_name, warnings = node.members.get_name, read_notes(node, build_topic(repository.id, WARNINGS))
    audit = (
        add_token_advice(text, repository) for key, text in warnings.items() if not key.startswith(MEMBER_PREFIXES)
    )
    cursors = SharedCursors(node, repository.cursor_topic)
    return RepositoryView(
        directory=repository.url if repository.host_type == "directory" else "",
        repository=repository.name,
        branches=(),
        default_branch=repository.default_branch,
        refs=len(state.refs) if state else 0,
        looked_at=format_rfc3339(at_ms) if (at_ms := get_poll_time(state, poller, node.me)) else None,
        problem=problems[0] if problems else "",
        bound_names=() if repository.mode == "registered" else (repository.bound_name,),
        id=repository.id,
        mode=repository.mode,
        host_type=repository.host_type,
        url=repository.url,
        state=repository.state or "active",
        polled_by=get_name(poller) if poller else "",
        pollers=tuple(sorted(map(get_name, read_pollers(node, repository)))),
        problems=problems,
        warnings=(
            *list_handover_problems(node, repository),
            *(_check_callers(node, repository) if repository.shares_workflows else ()),
            *list_expiries(node, repository).values(),
            *_check_apps(node, repository, warnings),
            *audit,
        ),
        runs_all_workflows=get_mode(read_modes(node, repository.id), OTHERS) == "run",
        unserved_events=tuple(unserved.split()),
        default_permissions=repository.default_permissions or "read",
        comment_commands=repository.comment_commands.isdecimal(),
        reuses_results=bool(repository.reuse_results),
        shares_workflows=repository.shares_workflows,
        is_public=repository.visibility == "public",
        pull_requests=tuple(
            sorted(int(match[1]) for key in cursors.read() if (match := _OPEN_PULL_REQUEST.fullmatch(key)))
        ),
    )


def build_reasons_view(node: Node, repository: Repository, poller: PeerId | None, commit: str) -> RepositoryReasonsView:
    """Return why workflows did not start. Everyone who can read the repository sees this, so it names no machine."""
    records = [item for item in read_records(node, repository.id) if item.reasons and item.commit.startswith(commit)]
    cursors = SharedCursors(node, repository.cursor_topic).read() if records else {}
    heads = {head for key, head in cursors.items() if _OPEN_PULL_REQUEST.fullmatch(key)}
    held = {record.commit for record in records if record.is_held}
    changes = (
        ChangeView(
            ref=""
            if (pull := _OPEN_PULL_REQUEST.fullmatch(f"{item.subject}/head"))
            else item.subject.split("/", 2)[-1],
            pull_request=int(pull[1]) if pull else 0,
            commit=item.commit,
            at=format_rfc3339(item.time_ms),
            reasons=tuple(ReasonView(get_file_name(path), reason) for path, reason in item.reasons),
            awaits_pull_request=item.before in heads and item.commit not in heads | held,
        )
        for item in records
    )
    if repository.state or poller is None:
        problem = next(list_access_problems(node, repository, poller))
        return RepositoryReasonsView(repository.name, problem, False, tuple(changes))
    is_failing = read_pollers(node, repository).get(poller, READY) != READY
    problem = "its poller cannot read it; see: coterie repository list" if is_failing else ""
    return RepositoryReasonsView(repository.name, problem, True, tuple(changes))


def _check_callers(node: Node, shared: Repository) -> Iterator[str]:
    """Name the machines that poll the owner's private repositories, but could not give them the shared workflows."""
    callers = (item for item in node.coterie.repositories if item.hosted_owner == shared.hosted_owner)
    pollers = {member for item in callers if item.visibility == "private" for member in read_pollers(node, item)}
    if names := sorted(map(node.members.get_name, pollers.difference(read_pollers(node, shared)))):
        yield (
            f"its workflows are unavailable to the repositories that {format_names(names)} may poll; run `coterie "
            f"repository add {shared.server_url}/{shared.full_name}` there, or add --shared for all servers"
        )


def add_token_advice(problem: str, repository: Repository) -> str:
    """Return a problem, with the command for a shared token and a link to GitHub's form if it needs a new token."""
    if is_rejected_token(problem) and SHARED_TOKEN in problem:
        response = problem.partition(SHARED_TOKEN)[0].rpartition(" (")[0]
        problem = f"{response}; the shared token is no longer valid; {_advise_shared_token(repository)}"
    dialect = DIALECTS.get(repository.host_type)
    if dialect is None or not dialect.has_fine_grained_tokens or not needs_new_token(problem):
        return problem
    return f"{problem}; {format_token_advice(repository.server_url, repository.full_name)}"


def _advise_shared_token(repository: Repository) -> str:
    command = format_share_command(f"{repository.server_url}/{repository.full_name}")
    return f"to replace it wherever it is used, run on an admin's machine: `{command} --with-token < FILE`"


def _check_apps(node: Node, repository: Repository, notes: Mapping[str, str]) -> Iterator[str]:
    """Only the App that started a check run can complete it, and a commit status does not replace one."""
    apps = {member: notes.get(APP_PREFIX + member, "") for member in read_pollers(node, repository)}
    if len(set(apps.values())) > 1:
        names = sorted(node.members.get_name(member) for member in apps if apps[member] != max(apps.values()))
        yield (
            "checks can stay pending after a failover, because not every machine has the same GitHub App; run "
            f"{' and '.join(f'`coterie github app --give {shlex.quote(name)}`' for name in names)} on an admin's "
            "machine that has it, or `coterie repository remove --local` on the others"
        )


def list_handover_problems(node: Node, repository: Repository) -> Iterator[str]:
    """Report an unfinished move or undo. This must not need the forge, whose outage may be the cause."""
    if files := list_interrupted(node, repository.id):
        yield (
            "a handover was interrupted or is in progress, so these workflows may run nowhere; finish it with "
            f"`coterie repository migrate --move` or `--undo`: {', '.join(files)}"
        )


def list_expiries(replica: ReplicaQueries, repository: Repository) -> dict[PeerId, str]:
    """Return a warning for each member whose token for a repository expires soon."""
    notes = replica.coterie.get_notes(build_topic(repository.id, WARNINGS))
    dates = {PeerId(key.removeprefix(EXPIRY_PREFIX)): note.text for key, note in notes.items()}
    advice = format_token_advice(repository.server_url, repository.full_name)
    warnings: dict[PeerId, str] = {}
    for member in sorted(dates.keys() & replica.members.keys()):
        if is_shared(replica, repository.id) and replica.members.may(member, "server"):
            problem = f"the servers' token expires on {dates[member]}; {_advise_shared_token(repository)}"
        else:
            name = replica.members.get_name(member)
            problem = f"the token of {name} expires on {dates[member]}; replace it there with {STORED_TOKEN}"
        warnings[member] = f"{problem}; {advice}"
    return warnings


def list_duplicate_problems(repository: Repository, files: Iterable[RegisteredFile]) -> Iterator[str]:
    """Yield a problem for each workflow that runs both from the repository and from a registered snapshot."""
    for file in files:
        if file.is_duplicate and file.repository.id == repository.id:
            command = f"coterie workflow unregister {shlex.quote(file.name)}"
            yield f"{file.name} is also registered by hand, so it runs twice; to stop that: {command}"


def list_access_problems(node: Node, repository: Repository, poller: PeerId | None) -> Iterator[str]:
    """Yield what keeps any member from polling a repository or from reporting its statuses."""
    if repository.state == "archived":
        yield "it is archived, so nothing runs"
    elif repository.state:
        yield "it was deleted or is no longer visible, so nothing runs"
    if poller is None and repository.mode != "registered":
        yield "no machine with access to it is online"
    for member, text in read_pollers(node, repository).items():
        if text != READY:
            yield format_on_machine(node.members.get_name(member), text)
    yield from list_report_problems(node, repository)


def list_report_problems(node: Node, repository: Repository) -> Iterator[str]:
    for reporter, text in read_notes(node, build_topic(repository.id, REPORT_PROBLEMS)).items():
        if node.members.is_online(PeerId(reporter)):
            yield format_on_machine(node.members.get_name(PeerId(reporter)), f"cannot report statuses: {text}")
