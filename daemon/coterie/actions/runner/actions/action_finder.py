"""Resolves the actions of a job's steps, at any depth, and the reusable workflows that a workflow file calls.

As on GitHub, a lockfile does not pin the ref of a called workflow, which needs its own entry.

Source: actions/runner, src/Runner.Worker/ActionManager.cs.
"""

import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.actions.action_errors import (
    ActionNotFound,
    ActionUnreachable,
    CalledWorkflowUnavailable,
    TemporaryFetchError,
)
from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.actions.reporting_actions import find_matching_pattern, format_skip_caveat
from coterie.actions.runner.built_in import is_built_in, load_built_in
from coterie.actions.runner.steps.step_use import JobStepFailed, ResolvedAction, StepInstance
from coterie.sandbox.untrusted_files import (
    create_temporary_tree,
    is_free_of_symlinks,
    move_directory_into,
    read_guarded,
)
from coterie.sandbox.workspace import Workspace
from coterie.system.disk import translate_disk_errors
from coterie.system.input_files import read_workflow_in_tree
from coterie.system.symlinks import path_exists
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.policy import ALLOW_ALL, DeniedByPolicy, Policy, find_action_violation
from coterie_protocols.workflow.diagnostics import UnplannableWorkflow
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.planning.calls import CalledWorkflowCollector
from coterie_protocols.workflow.syntax.action_file import ActionFile, Composite, Docker, read_action_untrusted
from coterie_protocols.workflow.syntax.action_lock import (
    LOCK_FILE,
    REGENERATE_HINT,
    ActionLock,
    UnknownLockVersion,
    read_action_lock_untrusted,
)
from coterie_protocols.workflow.syntax.action_reference import (
    ActionReference,
    ImageAction,
    LocalAction,
    RepositoryAction,
    SelfAction,
    iter_action_names,
    read_reference,
)
from coterie_protocols.workflow.syntax.yaml_text import FILE_BYTES_MAX

DEPTH_MAX: Final = 9
NESTED_STEPS_MAX: Final = 10_000
"""The steps of all composite actions in a job. Their number can grow exponentially with the depth."""
DEFINITIONS_BYTES_MAX: Final = 8 * 1024 * 1024
"""The total size of the action files that a job reads. An action of its own repository is read for each use."""
_SELF_DIR: Final = "$"
"""The name of the run's repository in the actions directory. It cannot collide with an owner's name."""
_METADATA_FILES: Final = ("action.yml", "action.yaml")
_DOCKERFILES: Final = ("Dockerfile", "dockerfile")


class _ActionUnavailable(JobStepFailed):
    """The action cannot be downloaded because the network is unavailable.

    The job continues, because the step may be skipped or may be a final step such as a coverage upload.
    """


class ActionFinder:
    """Resolves `./path` in the job's workspace, and downloads the actions of other repositories next to it.

    `source` is the tar file of the submitted tree, which `$/path` refers to. `file` is the name by which the workflow
    was called or, if it `is_top_level`, its path.
    """

    def __init__(
        self,
        sources: ActionSources,
        workspace: Workspace,
        write: Callable[[str], None],
        policy: Policy = ALLOW_ALL,
        source: Path | None = None,
        file: str = "",
        *,
        is_top_level: bool = False,
    ) -> None:
        self.sources = sources
        self.has_own_engine = False
        self._policy = policy
        self._workspace = workspace.source
        self._resolved_workspace = workspace.source.resolve()  # resolved before a step can replace it with a symlink
        self._actions_dir = workspace.actions.resolve()
        self._staging_dir = workspace.root.parent.resolve()
        self._write = write
        self._resolved: dict[RepositoryAction, ResolvedAction] = {}
        self._source = source
        self._file, self._path = None if is_top_level else read_reference(file), file
        self._lock: ActionLock | None = None
        self._has_read_lock = False
        self._nested_steps = self._definition_bytes = 0

    async def prepare(self, steps: Sequence[Step]) -> tuple[StepInstance, ...]:
        """Resolve the repository actions of `steps`. Raise JobStepFailed or DeniedByPolicy on failure.

        Local actions are read only when their step starts, because an earlier step may create them.
        """
        return await self._prepare(steps, self._file, 0)

    async def _prepare(
        self, steps: Sequence[Step], parent: ActionReference | None, depth: int
    ) -> tuple[StepInstance, ...]:
        return tuple([await self._prepare_step(step, parent, depth) for step in steps])

    async def _prepare_step(self, step: Step, parent: ActionReference | None, depth: int) -> StepInstance:
        for name in iter_action_names(step.uses):
            if reason := find_action_violation(self._policy, name):
                raise DeniedByPolicy(reason)
        reference = None if step.uses is None else read_reference(step.uses)
        if isinstance(reference, SelfAction):
            if not isinstance(parent, RepositoryAction):
                self_action = await self._resolve_self(reference)
                return StepInstance(step, self_action, inner=await self._prepare_nested(self_action, depth))
            reference = replace(parent, path=reference.path)
        if not isinstance(reference, RepositoryAction):
            return StepInstance(step)
        await self._require_locked(reference, parent, depth)
        if find_matching_pattern(self.sources.skipped, reference):
            caveat = format_skip_caveat(reference, step.with_)
            return StepInstance(step, skip_reason=f"{reference.key} is listed in the setting skip_actions{caveat}")
        try:
            action = await self._resolve_remote(reference)
        except _ActionUnavailable as error:
            self._write(f"##[warning]{error}")
            return StepInstance(step, missing=str(error))
        return StepInstance(step, action, inner=await self._prepare_nested(action, depth))

    async def _require_locked(self, action: RepositoryAction, parent: ActionReference | None, depth: int) -> None:
        """Raise JobStepFailed if the lockfile lists the workflow, but not this action.

        The lockfile is that of the workflow's own repository. It does not cover the steps of local actions.
        """
        if not self._has_read_lock:
            self._lock, self._has_read_lock = await self._read_lock(), True
        if self._lock is None or self._lock.find_commit(action) is not None:
            return
        is_own_step = depth > 0 and not (isinstance(parent, RepositoryAction) and self._lock.find_commit(parent))
        if not is_own_step and not (isinstance(self._file, RepositoryAction) and _is_beside(action, self._file)):
            raise JobStepFailed(f"{self._lock_name} does not list {action} for this workflow; {REGENERATE_HINT}")

    @property
    def _lock_name(self) -> str:
        file = self._file
        return f"{LOCK_FILE} of {file.repository}@{file.ref}" if isinstance(file, RepositoryAction) else LOCK_FILE

    async def _read_lock(self) -> ActionLock | None:
        try:
            if isinstance(self._file, RepositoryAction):
                path, data = self._file.path, await self._download_lock(self._file)
            elif self._source is not None:
                from coterie.source.extraction import read_source_file

                path = self._path
                data = await trio.to_thread.run_sync(read_source_file, self._source, LOCK_FILE, FILE_BYTES_MAX)
            else:
                return None
            lock = None if data is None else read_action_lock_untrusted(data, path)
            if data is not None and lock is None:
                self._write(f"##[warning]{self._lock_name} does not list {path}, so no action is pinned")
            return lock
        except BadMessage as error:
            raise JobStepFailed(f"cannot read {self._lock_name}: {error}") from None
        except UserError as error:
            message = error.message.replace(LOCK_FILE, self._lock_name, 1)
            if not (isinstance(error, UnknownLockVersion) and self.sources.ignores_unknown_lock):
                raise JobStepFailed(f"{message}; {error.hint}") from None
            self._write(f"##[warning]{message}, so no action is pinned")
            return None

    async def _download_lock(self, workflow: RepositoryAction) -> bytes | None:
        """Return the lockfile beside a workflow of another repository, without showing that repository to the job."""
        with (
            translate_disk_errors(self._staging_dir),
            create_temporary_tree(self._staging_dir, ".lock-") as temp_dir,
        ):
            try:
                root = await self.sources.download(workflow, temp_dir, self._write)
            except ActionNotFound as error:  # only the submitter needs access to a called workflow
                if self.sources.trace is not None:
                    self.sources.trace.block(f"it could not read {self._lock_name}")
                self._write(f"##[warning]cannot look for {self._lock_name}, so no action is pinned: {error}")
                return None
            data = read_guarded(root / LOCK_FILE, root, FILE_BYTES_MAX)
            if data is None and await trio.to_thread.run_sync(os.path.lexists, root / LOCK_FILE):
                raise BadMessage("it is not a file inside that repository")
            return data

    async def resolve_deferred(self, use: StepInstance, depth: int) -> None:
        """Resolve the action of a step that is starting. Raise JobStepFailed on failure."""
        if use.missing:
            raise JobStepFailed(use.missing)
        reference = read_reference(use.step.uses or "")
        match reference:
            case LocalAction():
                use.action = self._resolve_local(reference)
                try:
                    use.inner = await self._prepare_nested(use.action, depth)
                except DeniedByPolicy as error:  # too late to leave the job to another member
                    raise JobStepFailed(error.message) from None
            case ImageAction():
                use.action = ResolvedAction(reference, ActionFile(Docker(str(reference))), self._workspace)
            case _:
                raise JobStepFailed(f"Expected format {{org}}/{{repo}}[/path]@ref. Actual '{use.step.uses}'")

    async def _prepare_nested(self, action: ResolvedAction, depth: int) -> tuple[StepInstance, ...]:
        if not isinstance(action.definition, ActionFile) or not isinstance(action.definition.runs, Composite):
            return ()
        if depth >= DEPTH_MAX:
            raise JobStepFailed(f"Composite action depth exceeded max depth {DEPTH_MAX}")
        self._nested_steps += len(action.definition.runs.steps)
        if self._nested_steps > NESTED_STEPS_MAX:
            raise JobStepFailed(f"the job's composite actions have more than {NESTED_STEPS_MAX} steps; split the job")
        return await self._prepare(action.definition.runs.steps, action.reference, depth + 1)

    def _count_definition(self, data: bytes) -> None:
        self._definition_bytes += len(data)
        if self._definition_bytes > DEFINITIONS_BYTES_MAX:
            raise JobStepFailed(f"the job's action files exceed {DEFINITIONS_BYTES_MAX} bytes in total; split the job")

    async def _resolve_self(self, reference: SelfAction) -> ResolvedAction:
        if self._source is None:
            raise JobStepFailed(f"cannot resolve '{reference}': the run was submitted without a source tree")
        root = self._actions_dir / _SELF_DIR
        if not path_exists(root):
            with translate_disk_errors(self._actions_dir):
                await trio.to_thread.run_sync(
                    _extract_self_repository, self._source, self._staging_dir, self._actions_dir
                )
        if not is_free_of_symlinks(root):
            raise JobStepFailed(f"cannot read '{reference}': a step has replaced {root}")
        action = _read_action(reference, root / reference.path, root, self._count_definition)
        if action is None:
            raise JobStepFailed(f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' for action '{reference}'.")
        return action

    async def _resolve_remote(self, reference: RepositoryAction) -> ResolvedAction:
        if reference not in self._resolved:
            self._resolved[reference] = await self._load_remote(reference)
        return self._resolved[reference]

    async def _load_remote(self, reference: RepositoryAction) -> ResolvedAction:
        is_overridden = self.sources.find_override(reference) is not None
        built_in_action = None if is_overridden else load_built_in(reference.key, has_own_engine=self.has_own_engine)
        if built_in_action is not None:
            return ResolvedAction(reference, built_in_action)
        commit = None if is_overridden or self._lock is None else self._lock.find_commit(reference)
        pinned = replace(reference, ref=commit or reference.ref)
        try:
            with translate_disk_errors(self._actions_dir):
                if commit is not None:
                    await self._require_allowed_commit(reference, commit)
                root = await self.sources.download(pinned, self._actions_dir, self._write, self._staging_dir)
        except ActionUnreachable as error:
            raise _ActionUnavailable(str(error)) from None
        except ActionNotFound as error:
            raise JobStepFailed(str(error)) from None
        action = _read_action(reference, root / reference.path, root, self._count_definition)
        if action is None:
            raise JobStepFailed(f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' for action '{reference}'.")
        return action

    async def _require_allowed_commit(self, action: RepositoryAction, commit: str) -> None:
        """Raise DeniedByPolicy if the lockfile replaces a ref that the policy allows with a commit that it does not."""
        reason = find_action_violation(self._policy, f"{action.location.lower()}@{commit}")
        if reason and await self.sources.find_commit(action) != commit:
            raise DeniedByPolicy(f"{reason}, and {self._lock_name} uses it in place of {action.ref}")

    def _resolve_local(self, reference: LocalAction) -> ResolvedAction:
        directory = self._workspace / reference.path
        action = _read_action(reference, directory, self._resolved_workspace, self._count_definition)
        if action is None:
            raise JobStepFailed(
                f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' under '{os.path.normpath(directory)}'. "
                "Did you forget to run actions/checkout before running your local action?"
            )
        return action


def _is_beside(action: RepositoryAction, workflow: RepositoryAction) -> bool:
    """Return whether an action has the repository and ref of a workflow, as `$/path` does. It needs no pin."""
    return (action.location.lower(), action.ref) == (workflow.location.lower(), workflow.ref)


def may_use_toolkit(uses: str, sources: ActionSources) -> bool:
    """Return whether the action may run a program that calls the toolkit service. Built-in actions never do."""
    reference = read_reference(uses)
    if not isinstance(reference, RepositoryAction) or not is_built_in(reference.key):
        return True
    return sources.find_override(reference) is not None


def _extract_self_repository(source: Path, staging_dir: Path, directory: Path) -> None:
    """Extract the submitted tree under `directory`. Raise JobStepFailed on failure.

    The tree is staged in `staging_dir`, which steps cannot access.
    """
    from coterie.source.extraction import unpack_source  # lazy: few runs use `$/path` actions

    os.makedirs(directory, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".own-", dir=staging_dir, ignore_cleanup_errors=True) as temp_dir:
        try:
            unpack_source(source, Path(temp_dir) / _SELF_DIR)
            move_directory_into(Path(temp_dir) / _SELF_DIR, directory, (_SELF_DIR,))
        except (BadMessage, NotADirectoryError, FileNotFoundError) as error:
            raise JobStepFailed(f"cannot extract the actions of the run's repository: {error}") from None


def _read_action(
    reference: LocalAction | SelfAction | RepositoryAction,
    directory: Path,
    root: Path,
    on_read: Callable[[bytes], None],
) -> ResolvedAction | None:
    """Read the action in `directory`, or return None if there is none. Raise JobStepFailed if it is invalid."""
    for name in _METADATA_FILES:
        data = read_guarded(directory / name, root, FILE_BYTES_MAX)
        if data is not None:
            on_read(data)
            try:
                return ResolvedAction(
                    reference, read_action_untrusted(f"{str(reference).rstrip('/')}/{name}", data), directory
                )
            except UnplannableWorkflow as error:
                raise JobStepFailed(error.message) from None
    for name in _DOCKERFILES:
        if read_guarded(directory / name, root, 0) is not None:
            return ResolvedAction(reference, ActionFile(Docker(name)), directory)
    return None


async def load_called_workflows(
    text: str,
    read_local: Callable[[str], str | None],
    sources: ActionSources,
    staging_dir: Path,
    write: Callable[[str], None],
    fallback: Callable[[str, str, Mapping[str, str]], str] | None = None,
) -> dict[str, str]:
    """Return the source of each called workflow by name. Missing workflows are omitted; the planner reports them.

    `read_local` reads workflows of the same repository, whose names start with `./`. Other workflows come from the same
    sources as actions and are downloaded under `staging_dir`. If a source is unreachable, `fallback` supplies a
    replacement from the name, the reason and the workflows loaded so far. Raise UserError if a repository cannot be
    resolved, which is a CalledWorkflowUnavailable if the failure is temporary.
    """
    called, roots = CalledWorkflowCollector(text), dict[str, Path]()
    for name in called.iter_pending():
        content = None
        if name.startswith("./"):
            content = read_local(name)
        elif isinstance(reference := read_reference(name), RepositoryAction):
            try:
                # One version is one commit, however it is spelled, and even if its ref moves meanwhile.
                root = roots.get(reference.version) or sources.find_override(reference)
                roots[reference.version] = root or await sources.download(reference, staging_dir, write)
                content = read_workflow_in_tree(roots[reference.version], reference.path)
            except TemporaryFetchError as error:
                if fallback is None or not isinstance(error, ActionUnreachable):
                    raise CalledWorkflowUnavailable(str(error), reference.host) from None
                content = fallback(name, str(error), {"": text, **called.sources})
            except ActionNotFound as error:
                raise UserError(str(error)) from None
        if content is not None:
            called.add(name, content)
    return called.sources
