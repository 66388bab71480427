"""Looks for what only the forge can tell: workflows that run twice, checks that never arrive, and expiring tokens."""

import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import permutations
from math import inf
from typing import Final

import structlog
import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.workflow_modes import compute_digest, read_modes
from coterie.features.migration.state import OWN_PREFIX, MigrationState, build_binding_key, fetch_state
from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.client.responses import APP_SOURCE, ApiResponse
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import parse_host
from coterie.forge.permissions import find_command_obstacles
from coterie.forge.repositories.forge_actions import ForgeActions
from coterie.forge.repositories.repository_sync import format_with_hint
from coterie.forge.sync.added_poller import AddedPoller
from coterie.forge.sync.listing import APP_PREFIX, EXPIRY_PREFIX, MEMBER_PREFIXES, WARNINGS, add_token_advice
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository, build_topic

CHECK_INTERVAL_S: Final = 30.0
AUDIT_INTERVAL_S: Final = 3600.0
"""How often a repository is audited even if its modes and its default branch stay the same."""
AUDIT_INTERVAL_S_MIN: Final = 300.0
BRANCHES_MAX: Final = 100
"""With more protected branches, an audit leaves out the required checks, because each branch takes a request."""
EXPIRY_NOTICE_S: Final = 7 * 86_400
_MIGRATE: Final = "coterie repository migrate"
_BOUND: Final = "only another App may provide it; let any source provide it"

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Auditor:
    """Publishes warnings about the added repositories. Each member audits its own token, and the poller the rest."""

    poller: AddedPoller
    _audited: dict[str, tuple[object, float]] = field(default_factory=dict[str, tuple[object, float]])
    _expiring: dict[str, Token | None] = field(default_factory=dict[str, Token | None])
    """The token that was last audited, for each repository for which this machine has announced an expiry."""

    async def run(self) -> None:
        """Audit until cancelled."""
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            await self.audit_due()

    async def audit_due(self) -> None:
        """Audit the repositories whose warnings may be outdated."""
        for repository in self.poller.sync.replica.coterie.repositories:
            inputs, audited_at = self._audited.get(repository.id, (None, -inf))
            interval_s = AUDIT_INTERVAL_S if inputs == self._describe_inputs(repository) else AUDIT_INTERVAL_S_MIN
            if trio.current_time() >= audited_at + interval_s or await self._has_replaced_token(repository):
                await self.audit(repository, is_leader=self.poller.is_leader(repository))

    async def _has_replaced_token(self, repository: Repository) -> bool:
        added, expiring = self.poller.added, self._expiring.get(repository.id)
        if expiring is None or (entry := added.find_entry(repository)) is None:
            return False
        try:
            return (await added.get_api(repository, entry)).token != expiring
        except UserError:  # the poller reports the same problem
            return False

    def _describe_inputs(self, repository: Repository) -> object:
        state = self.poller.sync.states.get(repository.id)
        head = state and state.refs.get(state.subscription.default_ref)
        return head, compute_digest(read_modes(self.poller.added.node, repository.id))

    async def audit(self, repository: Repository, *, is_leader: bool = True) -> None:
        """Update the warnings, if this machine has access. After a failure, the previous ones stay."""
        added, node, topic = self.poller.added, self.poller.added.node, build_topic(repository.id, WARNINGS)
        self._audited[repository.id] = self._describe_inputs(repository), trio.current_time()
        entry = added.find_entry(repository)
        if entry is None or entry.host_type not in DIALECTS or repository.state:
            return
        try:
            api, app = await added.get_api(repository, entry), added.clients.app
            app = app if app and app.serves(api.host) else None
            if self._expiring.get(repository.id):  # so that a new token that fails is not audited at every check
                self._expiring[repository.id] = api.token
            response = await api.get(f"/repos/{repository.full_name}")
            is_renewed = api.token is not None and api.token.source == APP_SOURCE
            expiry = None if is_renewed else response.find_token_expiry(EXPIRY_NOTICE_S)
            self._expiring[repository.id] = api.token if expiry else None
            notes = {
                EXPIRY_PREFIX + node.me: f"{expiry:%Y-%m-%d}" if expiry else "",
                APP_PREFIX + node.me: app.id if app else "",
            }
            if is_leader:
                subscription = await added.subscribe(repository, entry)
                state = await fetch_state(self.poller.sync.starter, subscription, app, BRANCHES_MAX)
                notes |= {key: "" for key in read_notes(node, topic) if not key.startswith(MEMBER_PREFIXES)}
                warnings = [*_list_warnings(state), *(() if app else _check_token(response))]
                current = node.coterie.repositories.get(repository.id)  # a move may just have enabled them
                if current is not None and current.comment_commands.isdecimal():
                    warnings += await find_command_obstacles(api, repository.full_name)
                notes |= {str(index): text for index, text in enumerate(warnings)}
            if node.coterie.repositories.get(repository.id) is not None:
                await update_notes(node, topic, notes)
        except UserError as error:  # the poller reports the same problem
            self._audited[repository.id] = None, trio.current_time()  # retry after AUDIT_INTERVAL_S_MIN
            log.info("cannot audit a repository", repository=repository.name, reason=error.message)

    async def audit_added(self, repository: Repository) -> list[str]:
        """Audit a repository that was just added, and return the warnings that are not published."""
        await self.audit(repository)
        return await self.probe_statuses(repository)

    async def probe_statuses(self, repository: Repository) -> list[str]:
        """Return a warning if this machine's token for GitHub cannot write statuses. The probe counts as a write."""
        added = self.poller.added
        entry = added.find_entry(repository)
        dialect = DIALECTS.get(entry.host_type) if entry else None
        if entry is None or dialect is None or not dialect.has_fine_grained_tokens:
            return []
        try:
            app = added.clients.app
            if app and app.serves(parse_host(entry.location, added.clients.environment)):
                return []
            api = await added.get_api(repository, entry)
            if api.token is not None:
                await ForgeActions(api, repository.full_name).require_status_access()
        except UserError as error:
            return [add_token_advice(format_with_hint(error), repository)]
        return []


def _check_token(response: ApiResponse) -> Iterator[str]:
    """Report a token that certainly cannot write statuses. GitHub does not reveal a fine-grained one's permissions."""
    with response.read() as repository:
        may_push = (repository.get("permissions") or {}).get("push", True)
    scopes = response.headers.get("x-oauth-scopes")
    if not may_push:
        yield "the token's owner cannot push to it, so commits get no statuses; use another account's token"
    elif scopes is not None and {"repo", "repo:status", "public_repo"}.isdisjoint(scopes.replace(",", " ").split()):
        yield "the token lacks the scope `repo`, so commits get no statuses; replace it with `--with-token`"


def _list_warnings(state: MigrationState) -> Iterator[str]:
    if twice := [file for file in state.assessments if len(_find_sides(state, file)) > 1]:
        yield f"these workflows also run on the forge's Actions; stop that with `{_MIGRATE} --move`: {', '.join(twice)}"
    for file in state.list_new():
        command = shlex.join((*_MIGRATE.split(), state.repository.url, "--move"))
        if state.assessments[file].obstacles:
            yield f"{file} is new, and has to stay on the forge; to see why and dismiss this warning: {command}"
        else:
            yield f"{file} is new, and runs only on the forge; to move it: {command} -w {shlex.quote(file)}"
    yield from list_outages(state)


def list_outages(state: MigrationState) -> Iterator[str]:
    """Yield what does not run or is not reported where it should be."""
    if returned := ", ".join(file for file in state.assessments if _is_returned(state, file)):
        yield f"the forge runs these moved workflows again, so they do not run here; use --move or --undo: {returned}"
    sides = {file: _find_sides(state, file) for file in state.assessments}
    for (file, item), (other, followed) in permutations(state.assessments.items(), 2):
        if sides[file] and sides[other] and not sides[file] & sides[other] and item.follows(followed):
            yield f"{file} follows {other}, which runs on the other side; move or undo both: {_MIGRATE} --help"
        if sides[file] == {"coterie"} and "forge" in sides[other] and item.may_loop_with(followed):
            yield f"{file} and {other} both push, and may start each other for ever; move or undo both"
        shared = item.required_names & followed.required_names
        if shared and state.get_mode(file) == "moved" and sides[file] != sides[other] and "forge" in sides[other]:
            yield f"{file} and {other} report {min(shared)!r} from both sides, which can hide a failure; rename one"
    for check in state.rules or ():
        if cause := _explain_missing_check(state, check):
            yield f"{check.branch} requires the check {check.name!r}, but {cause}"


def _is_returned(state: MigrationState, file: str) -> bool:
    return state.get_mode(file) == "moved" and state.forge_states.get_effective(file) == "active"


def _find_sides(state: MigrationState, file: str) -> set[str]:
    runs_here = state.get_mode(file) in ("run", "moved") and not _is_returned(state, file)
    runs = {"coterie": runs_here, "forge": state.forge_states.get_effective(file) == "active"}
    return {side for side, is_running in runs.items() if is_running}


def _explain_missing_check(state: MigrationState, check: RequiredCheck) -> str:
    """Return why a required check never arrives, or an empty string if it does or may come from another service."""
    if check.name.startswith(OWN_PREFIX):
        file, _, job = check.name.removeprefix(OWN_PREFIX).partition(" / ")
        if check.is_pattern and not {"*", "?", "{", "["}.isdisjoint(check.name):
            is_reported = any(state.get_mode(name) == "run" for name in state.assessments)
        else:
            item = state.assessments.get(file) if state.get_mode(file) == "run" else None
            is_reported = item is not None and (not job or job.partition(" (")[0] in item.job_keys)
        return "" if is_reported else _explain_lost_check(state, "the rule")
    providers = state.find_providers(check)
    if not providers:
        has_moved = build_binding_key(check) in state.read_undo_notes()
        if check.source == "other":
            return _BOUND if has_moved else ""
        is_lost = has_moved or any(state.get_mode(file) == "moved" for file in state.find_owners(check))
        if is_lost:
            return _explain_lost_check(state, "the rule or the job's `name`")
        is_doubtful = check.source == "actions" and "moved" in map(state.get_mode, state.assessments)
        if is_doubtful and not all(item.is_readable for item in state.assessments.values()):
            return ""  # a workflow that cannot be read may report it on the forge
        return "only from the forge's Actions; if a moved workflow reports it, allow any source" if is_doubtful else ""
    if any(state.forge_states.get(file) != "disabled" for file in providers):
        return ""
    if not any(state.get_mode(file) == "moved" for file in providers):
        return f"{providers[0]} is disabled on the forge; to report that name: {_MIGRATE} --move -w {providers[0]}"
    return _BOUND if check.source == "actions" else ""


def _explain_lost_check(state: MigrationState, subject: str) -> str:
    if unreadable := ", ".join(file for file, item in state.assessments.items() if not item.is_readable):
        return f"it may belong to a workflow that cannot be read; see `{_MIGRATE}`: {unreadable}"
    return f"no workflow reports that name; change {subject}"
