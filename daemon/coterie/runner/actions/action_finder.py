"""Resolves the actions of a job's steps, at any depth, and the reusable workflows that a workflow file calls.

Source: actions/runner, src/Runner.Worker/ActionManager.cs.
"""

import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from coterie.runner.actions.action_sources import ActionNotFound, ActionOutOfReach, ActionSources
from coterie.runner.built_in import built_in, is_built_in
from coterie.runner.steps.step_use import FoundAction, JobStepFailed, StepUse
from coterie.sandbox.untrusted_files import place_folder, read_guarded
from coterie.sandbox.workspace import Workspace
from coterie.system.disk import disk_errors
from coterie.system.given_file import text_in
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.policy import EVERYTHING, NotServed, Policy, action_refusal
from coterie_protocols.workflow.action_file import ActionFile, Composite, Docker, read_action_untrusted
from coterie_protocols.workflow.action_reference import (
    ActionReference,
    ImageAction,
    LocalAction,
    RepositoryAction,
    SelfAction,
    action_names,
    read_reference,
)
from coterie_protocols.workflow.calls import CalledTexts
from coterie_protocols.workflow.diagnostics import UnplannableWorkflow
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.yaml_text import FILE_BYTES_MAX

DEPTH_MAX: Final = 9
_OWN: Final = "$"
"""The name of the run's repository in the actions directory. It cannot collide with an owner's name."""
_FILES: Final = ("action.yml", "action.yaml")
_DOCKERFILES: Final = ("Dockerfile", "dockerfile")


class _OutOfReach(JobStepFailed):
    """The network is unavailable. The job continues, because the step may be skipped or come last (coverage upload)."""


class ActionFinder:
    """Resolves `./path` in the job's workspace, and downloads the actions of other repositories next to it.

    `source` is the tar file of the submitted tree, which `$/path` refers to. `file` is the name by which the workflow
    was called.
    """

    def __init__(
        self,
        sources: ActionSources,
        workspace: Workspace,
        write: Callable[[str], None],
        policy: Policy = EVERYTHING,
        source: Path | None = None,
        file: str = "",
    ) -> None:
        self.sources = sources
        self._policy = policy
        self._workspace = workspace.source
        self._inside = workspace.source.resolve()  # resolved before a step can replace it with a symlink
        self._folder = workspace.actions.resolve()
        self._aside = workspace.root.parent.resolve()
        self._write = write
        self._found: dict[RepositoryAction, FoundAction] = {}
        self._source = source
        self._file = read_reference(file)

    async def prepare(self, steps: Sequence[Step]) -> tuple[StepUse, ...]:
        """Resolve the repository actions of `steps`. Raise JobStepFailed or NotServed on failure.

        Local actions are read only when their step starts, because an earlier step may create them.
        """
        return await self._prepare(steps, self._file, 0)

    async def _prepare(self, steps: Sequence[Step], parent: ActionReference | None, depth: int) -> tuple[StepUse, ...]:
        return tuple([await self._prepare_one(step, parent, depth) for step in steps])

    async def _prepare_one(self, step: Step, parent: ActionReference | None, depth: int) -> StepUse:
        for name in action_names(step.uses):
            if reason := action_refusal(self._policy, name):
                raise NotServed(reason)
        reference = None if step.uses is None else read_reference(step.uses)
        if isinstance(reference, SelfAction):
            if not isinstance(parent, RepositoryAction):
                self_action = await self._own(reference)
                return StepUse(step, self_action, inner=await self._inner(self_action, depth))
            reference = replace(parent, path=reference.path)
        if not isinstance(reference, RepositoryAction):
            return StepUse(step)
        try:
            action = await self._remote(reference)
        except _OutOfReach as error:
            self._write(f"##[warning]{error}")
            return StepUse(step, missing=str(error))
        return StepUse(step, action, inner=await self._inner(action, depth))

    async def find_late(self, use: StepUse, depth: int) -> None:
        """Resolve the action of a step that is starting. Raise JobStepFailed on failure."""
        if use.missing:
            raise JobStepFailed(use.missing)
        reference = read_reference(use.step.uses or "")
        match reference:
            case LocalAction():
                use.action = self._local(reference)
                try:
                    use.inner = await self._inner(use.action, depth)
                except NotServed as error:  # too late to leave the job to another member
                    raise JobStepFailed(error.message) from None
            case ImageAction():
                use.action = FoundAction(reference, ActionFile(Docker(str(reference))), self._workspace)
            case _:
                raise JobStepFailed(f"Expected format {{org}}/{{repo}}[/path]@ref. Actual '{use.step.uses}'")

    async def _inner(self, action: FoundAction, depth: int) -> tuple[StepUse, ...]:
        if not isinstance(action.definition, ActionFile) or not isinstance(action.definition.runs, Composite):
            return ()
        if depth >= DEPTH_MAX:
            raise JobStepFailed(f"Composite action depth exceeded max depth {DEPTH_MAX}")
        return await self._prepare(action.definition.runs.steps, action.reference, depth + 1)

    async def _own(self, reference: SelfAction) -> FoundAction:
        if self._source is None:
            raise JobStepFailed(f"cannot resolve '{reference}': the run was submitted without a source tree")
        root = self._folder / _OWN
        if not root.exists():
            with disk_errors(self._folder):
                await trio.to_thread.run_sync(_lay_out, self._source, self._aside, self._folder)
        if root.resolve() != root:
            raise JobStepFailed(f"cannot read '{reference}': a step has replaced {root}")
        action = _read(reference, root / reference.path, root)
        if action is None:
            raise JobStepFailed(f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' for action '{reference}'.")
        return action

    async def _remote(self, reference: RepositoryAction) -> FoundAction:
        if reference not in self._found:
            self._found[reference] = await self._find(reference)
        return self._found[reference]

    async def _find(self, reference: RepositoryAction) -> FoundAction:
        built_in_action = built_in(reference.key) if self.sources.override(reference) is None else None
        if built_in_action is not None:
            return FoundAction(reference, built_in_action)
        try:
            with disk_errors(self._folder):
                root = await self.sources.lay_out(reference, self._folder, self._write, self._aside)
        except ActionOutOfReach as error:
            raise _OutOfReach(str(error)) from None
        except ActionNotFound as error:
            raise JobStepFailed(str(error)) from None
        action = _read(reference, root / reference.path, root)
        if action is None:
            raise JobStepFailed(f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' for action '{reference}'.")
        return action

    def _local(self, reference: LocalAction) -> FoundAction:
        directory = self._workspace / reference.path
        action = _read(reference, directory, self._inside)
        if action is None:
            raise JobStepFailed(
                f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' under '{directory.resolve()}'. "
                "Did you forget to run actions/checkout before running your local action?"
            )
        return action


def is_program(uses: str, sources: ActionSources) -> bool:
    """Return whether the action may run a program that calls the toolkit service. Built-in actions never do."""
    reference = read_reference(uses)
    if not isinstance(reference, RepositoryAction) or not is_built_in(reference.key):
        return True
    return sources.override(reference) is not None


def _lay_out(source: Path, staging_dir: Path, directory: Path) -> None:
    """Extract the submitted tree under `directory`. Raise JobStepFailed on failure.

    The tree is staged in `staging_dir`, which steps cannot access.
    """
    from coterie.source.unpacking import unpack_source  # lazy: few runs use `$/path` actions

    os.makedirs(directory, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".own-", dir=staging_dir, ignore_cleanup_errors=True) as temp_dir:
        try:
            unpack_source(source, Path(temp_dir) / _OWN)
            place_folder(Path(temp_dir) / _OWN, directory, (_OWN,))
        except (BadMessage, NotADirectoryError, FileNotFoundError) as error:
            raise JobStepFailed(f"cannot extract the actions of the run's repository: {error}") from None


def _read(reference: LocalAction | SelfAction | RepositoryAction, directory: Path, root: Path) -> FoundAction | None:
    """Read the action in `directory`, or return None if there is none. Raise JobStepFailed if it is invalid."""
    for name in _FILES:
        data = read_guarded(directory / name, root, FILE_BYTES_MAX)
        if data is not None:
            try:
                return FoundAction(
                    reference, read_action_untrusted(f"{str(reference).rstrip('/')}/{name}", data), directory
                )
            except UnplannableWorkflow as error:
                raise JobStepFailed(error.message) from None
    for name in _DOCKERFILES:
        if (directory / name).is_file():
            return FoundAction(reference, ActionFile(Docker(name)), directory)
    return None


async def called_files(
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
    resolved, or if it is unreachable and there is no `fallback`.
    """
    called = CalledTexts(text)
    for name in called.wanted():
        try:
            content = read_local(name) if name.startswith("./") else await _elsewhere(name, sources, staging_dir, write)
        except ActionOutOfReach as error:
            if fallback is None:
                raise UserError(str(error)) from None
            content = fallback(name, str(error), {"": text, **called.texts})
        if content is not None:
            called.take(name, content)
    return called.texts


async def _elsewhere(name: str, sources: ActionSources, staging_dir: Path, write: Callable[[str], None]) -> str | None:
    reference = read_reference(name)
    if not isinstance(reference, RepositoryAction):
        return None
    directory = sources.override(reference)
    if directory is None:
        try:
            directory = await sources.lay_out(reference, staging_dir, write)
        except ActionOutOfReach:
            raise
        except ActionNotFound as error:
            raise UserError(str(error)) from None
    return text_in(directory, reference.path)
