"""The steps of `coterie repository migrate`: plan, shadow, move and undo."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import trio

from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.triggers.migration_views import (
    MigratedWorkflowView,
    MigrationStep,
    MigrationView,
    MissingSecretView,
    RequiredCheckView,
)
from coterie.forge.migration.assessment import find_linked
from coterie.forge.migration.audit import Auditor, list_outages
from coterie.forge.migration.catch_up import CatchUp
from coterie.forge.migration.comparison import compare_runs
from coterie.forge.migration.handover import Handover
from coterie.forge.migration.imports import Importer
from coterie.forge.migration.state import BINDING_PREFIX, MigrationState, fetch_state, require_api
from coterie.forge.repositories.workflow_modes import OTHERS, get_file_name, write_modes
from coterie.forge.sync.commands import RepositoryCommands
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, NotFound, UserError, suggest_names
from coterie_protocols.workflow.secret_usage import ALL, RUNNER_DEBUG_NAMES
from coterie_protocols.workflow.secret_validation import list_token_names


@dataclass(slots=True)
class MigrationService:
    """Implements `MigrationOperations`. One step runs at a time."""

    commands: RepositoryCommands
    sharing: SharedValueService
    auditor: Auditor
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def migrate(
        self, location: str, token: str, step: MigrationStep, files: tuple[str, ...], *, is_dry_run: bool
    ) -> MigrationView:
        """Apply a step. The repository is added first if necessary, with no workflow running on the coterie."""
        added, sync = self.commands.poller.added, self.commands.poller.sync
        if not sync.replica.local.may("admin"):
            raise NotAllowed("only an admin can migrate a repository", f"use an admin's machine; {LOST_ADMIN_HINT}")
        async with self._lock:
            repository = await self.commands.add(location, "", token, None, None, initial_modes={OTHERS: "off"})
            entry = added.find_entry(repository)
            assert entry is not None, "it has just been added"
            importer = Importer(require_api(await added.subscribe(repository, entry)), repository, self.sharing)
            if step != "undo":
                await importer.run()  # first, because variables can determine names and labels
            if importer.lacks_write_default and step == "move" and not is_dry_run:
                repository = await self.commands.add(location, "", token, None, "write")
            subscription = await added.subscribe(repository, entry)
            state, notes = await fetch_state(sync.starter, subscription), importer.notes
            self._complete_obstacles(state, importer)
            handover = Handover(sync, state, _choose(state, step, list(map(get_file_name, files))))
            changes = handover.describe_undo() if step == "undo" else handover.describe_move() if step == "move" else []
            if is_dry_run or step == "plan":
                notes += _list_warnings(handover, step, will_write=importer.lacks_write_default)
            else:
                notes += await self._apply_and_audit(handover, step)
                state = replace(await fetch_state(sync.starter, subscription), assessments=state.assessments)
            notes += list_outages(state, added.clients.app.id if added.clients.app else "")
            return MigrationView(
                repository=repository.name,
                workflows=tuple(
                    MigratedWorkflowView(
                        file, item.name, state.get_mode(file), state.forge_states.get(file), (*item.obstacles,)
                    )
                    for file, item in state.assessments.items()
                ),
                secrets=self._list_missing_secrets(state, handover.files if files else ()),
                checks=tuple(
                    RequiredCheckView(check.name, check.branch, (*state.find_providers(check),), bool(check.app_id))
                    for check in state.rules or ()
                ),
                comparisons=tuple(await compare_runs(sync.replica, repository.id, state.actions)),
                chosen=tuple(handover.files),
                changes=tuple(changes),
                notes=tuple(notes),
            )

    async def _apply_and_audit(self, handover: Handover, step: MigrationStep) -> list[str]:
        try:
            notes = await self._apply(handover, step)
        except UserError as error:
            await self.auditor.audit(handover.state.repository)
            if files := ", ".join(handover.state.list_interrupted()):
                advice = f"{files} may run nowhere until you finish with --move or --undo"
                error.hint = "; ".join(filter(None, (error.hint, advice)))
            raise
        await self.auditor.audit(handover.state.repository)
        return notes

    async def _apply(self, handover: Handover, step: MigrationStep) -> list[str]:
        state, files = handover.state, handover.files
        if step == "shadow":
            await write_modes(self.sharing.peer, state.repository.id, dict.fromkeys(files, "shadow"))
            await handover.sync.sync(state.workflows.subscription)  # it ends the schedules of workflows that ran here
            await CatchUp(state.workflows, state.actions, state.refs, files).start_shadow_runs()
            return []
        return await (handover.move() if step == "move" else handover.undo())

    def _complete_obstacles(self, state: MigrationState, importer: Importer) -> None:
        """Add the obstacles that depend on the forge's settings or on other workflows."""
        for check in (check for check in state.rules or () if not state.find_providers(check)):
            for file in state.find_owners(check):
                state.assessments[file].obstacles.append(f"it could not report the required check {check.name!r}")
        for item in () if importer.has_environments else state.assessments.values():
            names = sorted(item.usage.environments - {""})
            if any(name == ALL or not self.sharing.has("environment", state.repository.name, name) for name in names):
                item.obstacles.append("the token cannot read the rules of its environments")
        own = {file for file, item in state.assessments.items() if item.obstacles}
        for file in state.assessments.keys() - own:
            if staying := sorted(own.intersection(find_linked([file], state.assessments))):
                item, others = state.assessments[file], [state.assessments[other] for other in staying]
                is_loop = any(item.may_loop_with(other) or other.may_loop_with(item) for other in others)
                cause = "its pushes could start a loop with" if is_loop else "`workflow_run` links it to"
                item.obstacles.append(f"{cause} {', '.join(staying)}")

    def _list_missing_secrets(self, state: MigrationState, files: Sequence[str]) -> tuple[MissingSecretView, ...]:
        """Return the unset secrets of `files`, or else of all workflows that can move."""
        known = {
            item.name
            for item in self.sharing.list_values("secret")
            if item.repository in ("", state.repository.name) and not item.is_orphaned
        }
        missing: set[MissingSecretView] = set()
        known |= {ALL, *RUNNER_DEBUG_NAMES, *list_token_names(state.repository.host_type)}
        for item in (item for item in state.assessments.values() if not item.obstacles):
            for name in item.usage.secrets - known if item.file in files or not files else ():
                missing |= {MissingSecretView(name, scope) for scope in item.environments_by_secret.get(name) or [""]}
        return tuple(sorted(missing, key=lambda secret: (secret.name, secret.environment)))


def _choose(state: MigrationState, step: MigrationStep, files: Sequence[str]) -> list[str]:
    """Return the workflows to which a step applies: `files` and those linked to them, or else all that qualify."""
    assessments = state.assessments
    touched = [key for key in state.read_undo_notes() if not key.startswith(BINDING_PREFIX)]
    for file in files:
        if file not in assessments and file not in touched:
            raise NotFound(f"{state.repository.name} has no workflow {file}", suggest_names(file, assessments))
        if step != "undo" and file in assessments and (obstacles := assessments[file].obstacles):
            raise UserError(
                f"{file} has to stay on the forge: {'; '.join(obstacles)}", "see: coterie repository migrate"
            )
    if files:
        named = list(
            dict.fromkeys((*files, *find_linked([file for file in files if file in assessments], assessments)))
        )
    else:
        named = list(dict.fromkeys((*assessments, *touched)))
    if step == "undo":
        return [file for file in named if file in touched or state.get_mode(file) == "shadow"]
    possible = [file for file in named if file in assessments and not assessments[file].obstacles]
    if step == "shadow":
        return [
            file for file in possible if state.forge_states.get(file) != "disabled" and state.get_mode(file) != "moved"
        ]

    def is_wanted(file: str) -> bool:
        """Someone may have disabled a workflow on purpose."""
        is_listed = file in state.forge_states.listed
        return bool(files) or file in touched or not (is_listed and state.forge_states.get(file) == "disabled")

    return [
        file
        for file in filter(is_wanted, possible)
        if state.get_mode(file) != "moved" or state.forge_states.get(file) == "active"
    ]


def _list_warnings(handover: Handover, step: MigrationStep, *, will_write: bool) -> list[str]:
    state, warnings = handover.state, list[str]()
    unknown = [file for file in handover.files if state.forge_states.get(file) == "unknown"]
    if unknown and step in ("plan", "move") and state.repository.host_type == "forgejo":
        warnings.append(
            f"the forge's API cannot disable {', '.join(unknown)}: do that on its Actions page before the move"
        )
    if step in ("plan", "move") and handover.list_bound():
        warnings.append(
            "changing the source of a required check takes write access to Administration, which neither the token "
            "form nor the App asks for; use an administrator's `gh auth login`, or allow any source in the branch rule"
        )
    for item in (state.assessments[file] for file in handover.files if step in ("plan", "move")):
        if item.pushes_without_permission and not (item.has_own_secrets or will_write):
            warnings.append(
                f"{item.file} pushes, but its token would be read-only; give it `permissions: {{contents: write}}`, "
                "or use: coterie repository add --default-permissions write"
            )
    if state.rules is None and step != "undo":
        warnings.append("the token cannot read the branch rules, so check that none is bound to the forge's Actions")
    return warnings
