"""Validation of a workflow file that collects all problems instead of stopping at the first."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, TypeVar, cast

from pydantic import BaseModel, ValidationError

from coterie.engine.files.file_model import ChildFile, InputFile, StepFile, WorkFile, WorkflowHead
from coterie.engine.files.file_text import FileText, Path
from coterie.engine.files.spec_builder import (
    build_child_document,
    build_step_spec,
    build_workflow_spec,
    find_then_entries,
)
from coterie.engine.model import Json, StepSpec, WorkflowSpec
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.spec_document import spec_to_json
from coterie.engine.planning.spec_values import InvalidSpec, SpecProblem
from coterie.engine.retry import BadRetryConfig
from coterie.engine.steps.config_problems import ConfigProblem, convert_validation_error, list_field_names, suggest_name
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.template_checks import find_output_problems, find_step_reference_problems
from coterie.engine.templates import find_condition_problem, find_template_problems
from coterie_protocols.workflow.model import Position

VERSION: Final = 1

Include = Callable[[str], WorkflowSpec | str]
"""A loader for the file that a `workflow` step names. It returns the workflow or an error message."""

Model = TypeVar("Model", bound=BaseModel)

_HEAD_FIELDS: Final = (*list_field_names(WorkflowHead), "steps")
_FIELDS: Final[Mapping[type[WorkFile], frozenset[str]]] = {
    model: frozenset(list_field_names(model)) for model in (StepFile, ChildFile, WorkFile)
}
_PLACEHOLDER_CHILD: Final[Mapping[str, Json]] = {"type": "output", "config": {"values": {}}}
"""A valid substitute for an invalid map child, so that the map step can be checked without duplicate errors."""


Work = TypeVar("Work", bound=WorkFile)


class WorkflowFileParser:
    """A parser for one workflow file. `problems` holds the validation errors."""

    def __init__(self, text: FileText, id_: str, include: Include) -> None:
        self._text = text
        self._id = id_
        self._include = include
        self._positions: Mapping[str, Position] = {}
        self.problems: list[SpecProblem] = [
            SpecProblem(problem.message, "", problem.position) for problem in text.problems
        ]

    def read(self) -> WorkflowSpec | None:
        """Return the workflow, or None if the file has problems."""
        value = self._text.value
        spec = self._parse_workflow(cast(dict[str, Json], value)) if isinstance(value, dict) else None
        if spec is None and not self.problems:
            self._report((), f"a workflow file must be a mapping with 'coterie: {VERSION}' and 'steps'")
        return None if self.problems else spec

    # --- top-level fields ---

    def _parse_workflow(self, value: dict[str, Json]) -> WorkflowSpec | None:
        if value.get("coterie") != VERSION or isinstance(value.get("coterie"), bool):
            self._report(("coterie",), _format_version_error(value.get("coterie")))
            return None
        steps: Any = value.get("steps")
        other_fields = {name: field_value for name, field_value in value.items() if name != "steps"}
        head = self._validate_model(WorkflowHead, other_fields, (), _HEAD_FIELDS)
        if not isinstance(steps, dict) or not steps:
            self._report(("steps",), "'steps' must be a mapping with at least one step")
            return None
        specs = self._parse_steps(cast(dict[str, Json], steps))
        if head is None:
            head = WorkflowHead(coterie=VERSION)
        for name, declared in head.inputs.items():
            self._check_input(name, declared or InputFile())
        self._check_templates(head.outputs, ("outputs",))
        spec = build_workflow_spec(head, head.id or self._id, specs)
        self._check_plan(spec)
        return spec

    def _check_input(self, name: str, declared: InputFile) -> None:
        from coterie.engine.steps.schema_errors import find_schema_errors

        path = ("inputs", name)
        if declared.required and declared.default is not None:
            self._report((*path, "default"), f"the input '{name}' is required, so its default is never used")
        values = [(("options", index), option) for index, option in enumerate(declared.options)]
        defaults = [] if declared.default is None else [(("default",), declared.default)]
        for subpath, value in (*values, *defaults):
            if find_schema_errors({"type": declared.type}, value):
                self._report((*path, *subpath), f"the input '{name}' must be of type {declared.type}, not {value!r}")
        if defaults and declared.options and declared.default not in declared.options:
            self._report((*path, "default"), f"the default of the input '{name}' is not one of its options")

    def _check_plan(self, spec: WorkflowSpec) -> None:
        try:
            make_plan(spec)
        except InvalidSpec as error:
            self._add_problems(error.problems)
        self._add_problems(find_step_reference_problems(spec))
        for name, message in find_output_problems(spec):
            self._report(("outputs", name), message)

    def _add_problems(self, problems: Collection[SpecProblem]) -> None:
        for problem in problems:
            if problem.step in self._positions or not problem.position.line:
                path = ("steps", problem.step) if problem.step else ()
                problem = SpecProblem(problem.message, problem.step, self._text.find_position(path, at_key=True))
            self.problems.append(problem)

    # --- steps ---

    def _parse_steps(self, steps: dict[str, Json]) -> tuple[StepSpec, ...]:
        self._positions = self._text.get_key_positions(("steps",))
        branches = self._collect_branches(steps)
        return tuple(self._parse_step(id_, value, branches.get(id_, {})) for id_, value in steps.items())

    def _collect_branches(self, steps: dict[str, Json]) -> dict[str, dict[str, str]]:
        """Map each step listed in a `then` to its conditional steps and the branch name in each."""
        branches: dict[str, dict[str, str]] = {}
        for entry in find_then_entries(steps):
            path = ("steps", entry.conditional, "branches", entry.branch, "then", entry.index)
            step_branches = branches.setdefault(entry.step, {})
            if entry.step not in steps:
                hint = suggest_name(entry.step, steps)
                self._report(path, f"'then' names the step '{entry.step}', which does not exist{hint}")
            elif step_branches.setdefault(entry.conditional, entry.branch_name) != entry.branch_name:
                other = step_branches[entry.conditional]
                self._report(path, f"the step '{entry.step}' is already in branch '{other}' and cannot be in another")
        return branches

    def _parse_step(self, id_: str, value: Json, branches: Mapping[str, str]) -> StepSpec:
        """Parse a step. If it is invalid, return a stub with its ID and needs so that those are still checked."""
        path: Path = ("steps", id_)
        position = self._positions.get(id_, Position(0, 0))
        file, config = self._parse_work(StepFile, value, path, id_)
        fields = cast(dict[str, Json], value) if isinstance(value, dict) else {}
        if file is None:
            type_ = fields.get("type")
            file = StepFile(type=type_ if isinstance(type_, str) else "output", needs=_parse_needs(fields.get("needs")))
        elif problem := find_condition_problem(file.if_):
            self._report((*path, "if"), problem)
        undo_config: Mapping[str, Json] = {}
        if file.compensate is not None:
            undo, undo_config = self._parse_work(WorkFile, fields["compensate"], (*path, "compensate"), id_)
            file = file.model_copy(update={"compensate": undo})
        try:
            return build_step_spec(id_, file, config, branches, position, undo_config)
        except BadRetryConfig as error:
            self._report((*path, "retry"), error.message)
            return build_step_spec(
                id_, file.model_copy(update={"retry": None}), config, branches, position, undo_config
            )

    def _parse_work(self, model: type[Work], value: Json, path: Path, id_: str) -> tuple[Work | None, dict[str, Json]]:
        """Validate a step, map child or compensation. Return its common fields and its type-specific config."""
        if not isinstance(value, dict):
            self._report(path, f"'{path[-1]}' must be a mapping with a 'type'")
            return None, {}
        fields = cast(dict[str, Json], value)
        common = _FIELDS[model]
        file = self._validate_model(
            model, {name: field_value for name, field_value in fields.items() if name in common}, path, common
        )
        config = {name: field_value for name, field_value in fields.items() if name not in common}
        type_ = fields.get("type")
        if isinstance(type_, str):
            config = self._parse_config(type_, config, path, id_, common)
        return file, config

    def _parse_config(
        self, type_: str, config: dict[str, Json], path: Path, id_: str, common: Collection[str]
    ) -> dict[str, Json]:
        if type_ == "map" and isinstance(config.get("step"), dict):
            config = {**config, "step": self._parse_child(config["step"], (*path, "step"))}
        elif type_ == "workflow" and isinstance(config.get("file"), str):
            config = self._inline_included_file(config, path)
        for problem in StepExecutorFactory.problems(StepSpec(id_, type_, config=config), common):
            self._report_config_problem(problem, path)
        return config

    def _parse_child(self, value: Json, path: Path) -> Mapping[str, Json]:
        problem_count = len(self.problems)
        file, config = self._parse_work(ChildFile, value, path, "child")
        if file is None or len(self.problems) > problem_count:
            return _PLACEHOLDER_CHILD
        try:
            return build_child_document(file, config)
        except BadRetryConfig as error:
            self._report((*path, "retry"), error.message)
            return _PLACEHOLDER_CHILD

    def _inline_included_file(self, config: dict[str, Json], path: Path) -> dict[str, Json]:
        """Return the config of a `workflow` step with `file` replaced by the workflow that it contains."""
        other_fields = {name: field_value for name, field_value in config.items() if name != "file"}
        included = self._include(config["file"])
        if isinstance(included, WorkflowSpec):
            return {**other_fields, "document": spec_to_json(included)}
        for line in included.splitlines():
            self._report((*path, "file"), line)
        return {**other_fields, "document": {}}

    # --- error reporting ---

    def _validate_model(
        self, model: type[Model], value: Mapping[str, Json], path: Path, known_fields: Collection[str]
    ) -> Model | None:
        """Validate `value` against `model`. Report invalid fields and build the model from the remaining ones."""
        try:
            return model.model_validate(value)
        except ValidationError as error:
            problems = convert_validation_error(error, value, valid_names=known_fields, skip_templates=False)
        for problem in problems:
            self._report_config_problem(problem, path)
        invalid_fields = {problem.path[0] for problem in problems if problem.path}
        try:
            return model.model_validate(
                {name: field_value for name, field_value in value.items() if name not in invalid_fields}
            )
        except ValidationError:
            return None

    def _check_templates(self, value: Json, path: Path) -> None:
        for problem in find_template_problems(value):
            self._report((*path, *problem.path), problem.message)

    def _report_config_problem(self, problem: ConfigProblem, path: Path) -> None:
        self._report((*path, *problem.path), problem.message, problem.at_key or not problem.path)

    def _report(self, path: Path, message: str, at_key: bool = False) -> None:
        position = self._text.find_position(path, at_key)
        if path and not at_key:
            position = self._text.find_expression_error(path, position)
        step = str(path[1]) if path[:1] == ("steps",) and len(path) > 1 else ""
        self.problems.append(SpecProblem(f"step '{step}': {message}" if step else message, step, position))


def _format_version_error(version: Json) -> str:
    if version == str(VERSION):
        return f"the version must be a number: write 'coterie: {VERSION}' without quotes"
    if isinstance(version, int) and version > VERSION:
        return f"unsupported file version {version}: this release reads version {VERSION}; try upgrading Coterie"
    return f"missing or invalid format version: add 'coterie: {VERSION}'"


def _parse_needs(value: Json) -> list[str]:
    if isinstance(value, str):
        return [value]
    if not isinstance(value, list):
        return []
    return [item for item in cast(list[object], value) if isinstance(item, str)]
