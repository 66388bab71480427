"""Finds what workflows use: the actions of the steps of one job, at any depth, and the reusable workflows of a file.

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
"""The folder of the run's own repository among the actions; no owner is called so."""
_FILES: Final = ("action.yml", "action.yaml")
_DOCKERFILES: Final = ("Dockerfile", "dockerfile")


class _OutOfReach(JobStepFailed):
    """There is no network. The job does what it can: the step may have a condition, or come last, as for coverage."""


class ActionFinder:
    """`./path` is looked for in the job's workspace; the actions of repositories are laid out beside it.

    `source` is the submitted tree as a tar file, where `$/path` is. `file` is the workflow, as it was called.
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
        self._inside = workspace.source.resolve()  # before a step can put a link in its place
        self._folder = workspace.actions.resolve()
        self._aside = workspace.root.parent.resolve()
        self._write = write
        self._found: dict[RepositoryAction, FoundAction] = {}
        self._source = source
        self._file = read_reference(file)

    async def prepare(self, steps: Sequence[Step]) -> tuple[StepUse, ...]:
        """The steps, ready to be run: with all actions of repositories. Raises JobStepFailed, NotServed.

        What lies in the workspace is read when the step begins: an earlier step may yet write it.
        """
        return await self._prepare(steps, self._file, 0)

    async def _prepare(self, steps: Sequence[Step], within: ActionReference | None, depth: int) -> tuple[StepUse, ...]:
        return tuple([await self._prepare_one(step, within, depth) for step in steps])

    async def _prepare_one(self, step: Step, within: ActionReference | None, depth: int) -> StepUse:
        for name in action_names(step.uses):
            if why := action_refusal(self._policy, name):
                raise NotServed(why)
        reference = None if step.uses is None else read_reference(step.uses)
        if isinstance(reference, SelfAction):
            if not isinstance(within, RepositoryAction):
                own = await self._own(reference)
                return StepUse(step, own, inner=await self._inner(own, depth))
            reference = replace(within, path=reference.path)
        if not isinstance(reference, RepositoryAction):
            return StepUse(step)
        try:
            action = await self._remote(reference)
        except _OutOfReach as error:
            self._write(f"##[warning]{error}")
            return StepUse(step, missing=str(error))
        return StepUse(step, action, inner=await self._inner(action, depth))

    async def find_late(self, use: StepUse, depth: int) -> None:
        """Finds the action of a step that begins. Raises JobStepFailed."""
        if use.missing:
            raise JobStepFailed(use.missing)
        reference = read_reference(use.step.uses or "")
        match reference:
            case LocalAction():
                use.action = self._local(reference)
                try:
                    use.inner = await self._inner(use.action, depth)
                except NotServed as error:  # too late to leave the job to others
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
            raise JobStepFailed(f"The run was submitted without a source tree, so there is no '{reference}'.")
        top = self._folder / _OWN
        if not top.exists():
            with disk_errors(self._folder):
                await trio.to_thread.run_sync(_lay_out, self._source, self._aside, self._folder)
        if top.resolve() != top:
            raise JobStepFailed(f"Unable to read '{reference}': a step has put something else in the place of {top}")
        found = _read(reference, top / reference.path, top)
        if found is None:
            raise JobStepFailed(f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' for action '{reference}'.")
        return found

    async def _remote(self, reference: RepositoryAction) -> FoundAction:
        if reference not in self._found:
            self._found[reference] = await self._find(reference)
        return self._found[reference]

    async def _find(self, reference: RepositoryAction) -> FoundAction:
        own = built_in(reference.key) if self.sources.override(reference) is None else None
        if own is not None:
            return FoundAction(reference, own)
        try:
            with disk_errors(self._folder):
                top = await self.sources.lay_out(reference, self._folder, self._write, self._aside)
        except ActionOutOfReach as error:
            raise _OutOfReach(str(error)) from None
        except ActionNotFound as error:
            raise JobStepFailed(str(error)) from None
        found = _read(reference, top / reference.path, top)
        if found is None:
            raise JobStepFailed(f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' for action '{reference}'.")
        return found

    def _local(self, reference: LocalAction) -> FoundAction:
        folder = self._workspace / reference.path
        found = _read(reference, folder, self._inside)
        if found is None:
            raise JobStepFailed(
                f"Can't find 'action.yml', 'action.yaml' or 'Dockerfile' under '{folder.resolve()}'. "
                "Did you forget to run actions/checkout before running your local action?"
            )
        return found


def is_program(uses: str, sources: ActionSources) -> bool:
    """May the action have a program that speaks to the toolkit's service? Those that the runner brings have none."""
    reference = read_reference(uses)
    if not isinstance(reference, RepositoryAction) or not is_built_in(reference.key):
        return True
    return sources.override(reference) is not None


def _lay_out(source: Path, aside: Path, folder: Path) -> None:
    """Puts the submitted tree below `folder`, by way of `aside`, which no step reaches. Raises JobStepFailed."""
    from coterie.source.unpacking import unpack_source  # few runs have actions of their own

    os.makedirs(folder, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".own-", dir=aside, ignore_cleanup_errors=True) as made:
        try:
            unpack_source(source, Path(made) / _OWN)
            place_folder(Path(made) / _OWN, folder, (_OWN,))
        except (BadMessage, NotADirectoryError, FileNotFoundError) as error:
            raise JobStepFailed(f"Unable to lay out the run's own actions: {error}") from None


def _read(reference: LocalAction | SelfAction | RepositoryAction, folder: Path, top: Path) -> FoundAction | None:
    """The action in a folder, None where there is none. Raises JobStepFailed."""
    for name in _FILES:
        data = read_guarded(folder / name, top, FILE_BYTES_MAX)
        if data is not None:
            try:
                return FoundAction(
                    reference, read_action_untrusted(f"{str(reference).rstrip('/')}/{name}", data), folder
                )
            except UnplannableWorkflow as error:
                raise JobStepFailed(error.message) from None
    for name in _DOCKERFILES:
        if (folder / name).is_file():
            return FoundAction(reference, ActionFile(Docker(name)), folder)
    return None


async def called_files(
    text: str,
    here: Callable[[str], str | None],
    sources: ActionSources,
    aside: Path,
    say: Callable[[str], None],
    instead: Callable[[str, str, Mapping[str, str]], str] | None = None,
) -> dict[str, str]:
    """The texts by the names under which they are called; what is not there is left out, and told by the planner.

    `here` has those of the same repository, whose names begin `./`; those of others come from where their actions do,
    and are laid out below `aside`. `instead` gives a text for one that nobody can be asked for now, from its name, the
    reason and the texts so far; without it that is an error too. Raises UserError.
    """
    called = CalledTexts(text)
    for name in called.wanted():
        try:
            found = here(name) if name.startswith("./") else await _elsewhere(name, sources, aside, say)
        except ActionOutOfReach as error:
            if instead is None:
                raise UserError(str(error)) from None
            found = instead(name, str(error), {"": text, **called.texts})
        if found is not None:
            called.take(name, found)
    return called.texts


async def _elsewhere(name: str, sources: ActionSources, aside: Path, say: Callable[[str], None]) -> str | None:
    reference = read_reference(name)
    if not isinstance(reference, RepositoryAction):
        return None
    folder = sources.override(reference)
    if folder is None:
        try:
            folder = await sources.lay_out(reference, aside, say)
        except ActionOutOfReach:
            raise
        except ActionNotFound as error:
            raise UserError(str(error)) from None
    return text_in(folder, reference.path)
