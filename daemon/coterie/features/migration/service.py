"""The steps of `coterie repository migrate`: plan, shadow, move and undo."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import structlog
import trio

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.cluster.repository_records import update_notes
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.workflow_modes import OTHERS, get_file_name, write_modes
from coterie.features.migration.audit import Auditor, list_outages
from coterie.features.migration.catch_up import CatchUp
from coterie.features.migration.comparison import compare_runs
from coterie.features.migration.handover import Handover
from coterie.features.migration.imports import Importer
from coterie.features.migration.other_rules import resolve_classic_rules
from coterie.features.migration.plan import (
    choose_workflows,
    complete_obstacles,
    list_move_warnings,
    list_staying,
)
from coterie.features.migration.predictions import predict_failures
from coterie.features.migration.recovery import list_stranded, return_stranded
from coterie.features.migration.state import SEEN_PREFIX, MigrationState, fetch_state, require_api
from coterie.features.migration.unfinished_runs import describe_runs_here, describe_runs_on_forge, find_waiting_runs
from coterie.features.migration.views import (
    MigratedWorkflowView,
    MigrationStep,
    MigrationView,
    MissingSecretView,
    RequiredCheckView,
)
from coterie.forge.credentials.tokens import format_token_advice, needs_new_token
from coterie.forge.permissions import find_command_obstacles
from coterie.forge.repositories.repository_sync import format_with_hint
from coterie.forge.sync.commands import RepositoryCommands
from coterie.forge.sync.listing import list_expiries, list_handover_problems
from coterie.forge.sync.owner_secrets import list_overridden_secrets
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, TryLater, UserError
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.secrets.secret_usage import ALL, RUNNER_DEBUG_NAMES
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE, list_token_names

RECOVERY_INTERVAL_S: Final = 30.0

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class MigrationService:
    """Applies the steps of migrations, one at a time."""

    commands: RepositoryCommands
    sharing: SharedValueService
    auditor: Auditor
    runner: JobRunner | None = None
    """The runner for which failures are predicted."""
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def migrate(
        self,
        location: str,
        token: str,
        step: MigrationStep,
        files: tuple[str, ...],
        *,
        is_dry_run: bool,
        confirmed: tuple[str, ...] | None = None,
        is_shared: bool = False,
    ) -> MigrationView:
        """Apply a step to the given workflow files, or to all for which it is possible.

        The repository is added first if necessary, with no workflow running on the coterie. If `confirmed` is not
        None, change nothing unless it equals `chosen` followed by `changes`.
        """
        added, sync = self.commands.poller.added, self.commands.poller.sync
        if not sync.replica.local.may("admin"):
            raise NotAllowed("only an admin can migrate a repository", f"use an admin's machine; {LOST_ADMIN_HINT}")
        async with self._lock:
            sharing_notes: list[str] = []
            repository = await self.commands.add(
                location,
                "",
                token,
                initial_modes={OTHERS: "off"},
                imports_rules=False,
                is_shared=is_shared,
                notes=sharing_notes,
            )
            entry = added.find_entry(repository)
            assert entry is not None, "it has just been added"
            subscription = await added.subscribe(repository, entry)
            importer = Importer(require_api(subscription), repository, self.sharing)
            if step != "undo":
                await importer.run()  # first, because variables can determine names and labels
            state, notes = await fetch_state(sync.starter, subscription, added.clients.app), importer.notes
            if step != "undo":
                state = await resolve_classic_rules(state)
            complete_obstacles(state, importer)
            chosen = choose_workflows(state, step, list(map(get_file_name, files)))
            staying = () if files else list_staying(state)
            handover = Handover(sync, state, chosen, staying, importer.lacks_write_default and bool(chosen))
            if step == "undo":
                handover = replace(handover, waiting=find_waiting_runs(sync.replica, state, handover.list_leaving()))
            changes = handover.describe_undo() if step == "undo" else handover.describe_move() if step == "move" else []
            if confirmed is not None and confirmed != (*chosen, *changes):
                raise TryLater("the plan has changed since it was confirmed", "run the same command again")
            movable = (file for file in chosen if step != "undo" and file in state.assessments)
            warnings = await predict_failures(state, movable, self.runner) if self.runner else {}
            if step == "plan" or (step == "move" and is_dry_run):
                notes += list_move_warnings(handover)
            if step != "plan" and not is_dry_run:
                notes += await self._apply_and_audit(handover, step)
                current = await fetch_state(sync.starter, subscription, added.clients.app)
                state = replace(current, assessments=state.assessments)
            else:  # the token may be new
                await self.auditor.audit(repository, is_leader=False)
            if step == "move":
                notes += await describe_runs_on_forge(state, chosen)
            elif step == "undo":
                notes += describe_runs_here(sync.replica, state, chosen, handover.waiting if is_dry_run else ())
            notes += list_handover_problems(added.node, repository)
            notes += (*list_outages(state), *list_expiries(sync.replica, repository).values())
            return MigrationView(
                repository=repository.name,
                workflows=tuple(
                    MigratedWorkflowView(
                        *(file, item.name, state.get_mode(file), state.forge_states.get(file)),
                        *((*item.obstacles,), (*item.obstacles.values(),), (*warnings.get(file, ()),)),
                    )
                    for file, item in state.assessments.items()
                ),
                secrets=await self._list_missing_secrets(
                    state, chosen if files or (step == "move" and is_dry_run) else ()
                ),
                checks=tuple(
                    RequiredCheckView(check.name, check.branch, (*state.find_providers(check),), bool(check.app_id))
                    for check in state.rules or ()
                ),
                comparisons=tuple(await compare_runs(sync.replica, state)),
                chosen=tuple(handover.files),
                changes=tuple(changes),
                notes=(*sharing_notes, *notes),
            )

    async def keep_recovering(self) -> None:
        while True:
            await trio.sleep(RECOVERY_INTERVAL_S)
            await self.recover_all()

    async def recover_all(self) -> None:
        async with self._lock:
            for repository in self.sharing.node.coterie.repositories:
                await self._recover(repository)

    async def _recover(self, repository: Repository) -> None:
        poller = self.commands.poller
        files = list_stranded(self.sharing.node, repository)
        entry = poller.added.find_entry(repository) if files else None
        if entry is None:
            return
        try:
            subscription = await poller.added.subscribe(repository, entry)
            await return_stranded(poller.sync, subscription, poller.added.clients.app)
        except UserError as error:  # `doctor` fails until a later attempt succeeds
            log.warning("cannot return workflows to the forge", repository=repository.name, reason=error.message)
        else:
            log.warning("returned workflows to the forge", repository=repository.name, workflows=files)
            await self.auditor.audit(repository)

    def _describe_failure(self, state: MigrationState, stranded: Sequence[str]) -> str:
        """Say where the workflows run. `stranded` are those that ran nowhere when the step failed."""
        if files := ", ".join(list_stranded(self.sharing.node, state.repository)):
            return f"{files} may run nowhere until this machine can return them to the forge, which it keeps trying"
        if stranded:
            return f"{', '.join(stranded)} run on the forge again; check any pushes that were made during the move"
        if files := ", ".join(state.list_interrupted()):
            return f"the move of {files} is incomplete until you finish with --move or --undo"
        return ""

    async def _apply_and_audit(self, handover: Handover, step: MigrationStep) -> list[str]:
        try:
            notes = await self._apply(handover, step)
        except UserError as error:
            repository = handover.state.repository
            stranded = list_stranded(self.sharing.node, repository)
            if step == "move":
                await self._recover(repository)
            await self.auditor.audit(repository)
            error.hint = "; ".join(filter(None, (error.hint, self._describe_failure(handover.state, stranded))))
            if handover.state.dialect.has_fine_grained_tokens and needs_new_token(format_with_hint(error)):
                error.hint += f"; {format_token_advice(repository.server_url, repository.full_name)}"
            raise
        await self.auditor.audit(handover.state.repository)
        return notes

    async def _apply(self, handover: Handover, step: MigrationStep) -> list[str]:
        state, files = handover.state, handover.files
        if step == "shadow":
            await write_modes(self.sharing.node, state.repository.id, dict.fromkeys(files, "shadow"))
            await handover.sync.sync(state.workflows.subscription)  # it ends the schedules of workflows that ran here
            await CatchUp(state.workflows, state.actions, state.refs, files).start_shadow_runs()
            return []
        if step != "move":
            return await handover.undo()
        notes = await handover.move()
        if state.list_touched():
            seen = {SEEN_PREFIX + file: "yes" for file in state.assessments}
            await update_notes(self.sharing.node, state.undo_topic, seen)
        if files and await self.commands.enable_comment_commands(state.repository.id):
            api = require_api(state.workflows.subscription)
            notes += await find_command_obstacles(api, state.repository.full_name) or [
                "people with write access can now comment `/coterie rerun` on pull requests (docs/guides/sign-in.md)"
            ]
        return notes

    async def _list_missing_secrets(self, state: MigrationState, files: Sequence[str]) -> tuple[MissingSecretView, ...]:
        """Return the unset secrets of `files`, or else of all workflows that can move."""
        overridden = await list_overridden_secrets(
            require_api(state.workflows.subscription), state.repository.full_name
        )
        known = {
            (item.name, item.environment)
            for item in self.sharing.store.iter_applicable(state.repository.id)
            if item.kind == "secret" and item.environment != DEPENDABOT_SCOPE
            if item.name not in overridden or item.repository_id == state.repository.id
        }
        built_in = {ALL, *RUNNER_DEBUG_NAMES, *list_token_names(state.repository.host_type)}

        def is_set(name: str, scope: str) -> bool:
            """Without a known environment, any may be the right one, as in a called workflow."""
            return any(other == name and (not scope or place in ("", scope)) for other, place in known)

        missing: set[MissingSecretView] = set()
        for item in (item for item in state.assessments.values() if not item.obstacles):
            for name in item.usage.secrets - built_in if item.file in files or not files else ():
                scopes = item.environments_by_secret.get(name) or {""}
                missing |= {
                    MissingSecretView(name, scope, name in overridden) for scope in scopes if not is_set(name, scope)
                }
        return tuple(sorted(missing, key=lambda secret: (secret.name, secret.environment)))
