"""Builds a submission: the workflow document, with functions referenced by import path, and its source tree."""

import json
import os
import sys
import tempfile
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

from coterie.client.calls.client import Client
from coterie.formats.nested_steps import iter_all_steps
from coterie_protocols.errors import UserError
from coterie_protocols.names import VOLUME_LABEL_PREFIX

if TYPE_CHECKING:
    from coterie.client.map_sources import MapSources
    from coterie.client.sending import Sender
    from coterie.engine.definition import Requirements
    from coterie.engine.model import Json, WorkflowSpec

Functions = Mapping[str, Callable[..., Any]]

SOURCELESS_STEP_TYPES: Final = frozenset({"input", "http", "ai", "conditional", "output", "wait"})
"""Step types that never read the source tree. Third-party types might."""


@dataclass(frozen=True, slots=True)
class PreparedWorkflow:
    """A workflow with its document and the root of its source tree."""

    spec: "WorkflowSpec"
    document: "dict[str, Json]"
    tree: Path
    requirements: "Requirements" = ()
    returned: Any = None
    functions: Functions = field(default_factory=dict[str, Callable[..., Any]])
    """By their names in the document."""
    has_tree: bool = True
    """False if the functions travel by value from a directory that must not."""

    def enter_working_dir(self, *, may_widen: bool) -> "PreparedWorkflow":
        """Let the functions run in this process's directory. If the tree lacks that, use the project that has both."""
        imported, working = self.tree.resolve(), Path.cwd()
        tree = imported
        if may_widen and self.root is not None and not working.is_relative_to(imported):
            tree = _find_common_project(imported, working) or imported
        if not working.is_relative_to(tree):
            return self
        for config in self._iter_calls(self.document["steps"]):
            config["import_dir"] = str(imported.relative_to(tree))
            config["working_dir"] = str(working.relative_to(tree))
        return replace(self, tree=tree)

    @property
    def root(self) -> Path | None:
        """The source tree to upload, or None if no step needs it."""
        return self.tree if self.has_tree and needs_source(self.document) else None

    def add_checksums(self) -> None:
        """Let the workers compare the globals that the functions read."""
        from coterie.engine.functions.global_values import measure_globals

        measure = cache(lambda name, exempt: measure_globals(self.functions[name], self.tree, exempt))
        for config in self._iter_calls(self.document["steps"]):
            if checksums := measure(config["function"], tuple(config.get("machine_globals", ()))):
                config["checksums"] = checksums
        for config in self._iter_calls(map_["step"] for map_ in self._list_maps()):
            config["requires_same_globals"] = True

    def _iter_calls(self, steps: "Iterable[Json]") -> "Iterator[dict[str, Json]]":
        configs = (step["config"] for step in iter_all_steps(steps) if step["type"] == "process")
        return (config for config in configs if config.get("function") in self.functions)

    def _list_maps(self) -> "list[dict[str, Json]]":
        return [step["config"] for step in iter_all_steps(self.document["steps"]) if step["type"] == "map"]

    def select_sources(self, include: object = (), exclude: object = ()) -> "MapSources":
        """Raise UserError unless both are lists of patterns."""
        from coterie.client.map_sources import MapSources
        from coterie.engine.definition import parse_strings

        maps = self._list_maps()
        names = {config["function"] for config in self._iter_calls(map_["step"] for map_ in maps)}
        labels = (label for step in iter_all_steps(self.document["steps"]) for label in step.get("runs_on", ()))
        return MapSources(
            parse_strings("include", include),
            parse_strings("exclude", exclude),
            functions=[self.functions[name] for name in sorted(names)],
            discard=[pattern for map_ in maps for pattern in map_.get("discard", ())],
            has_volumes=any(label.startswith(VOLUME_LABEL_PREFIX) for label in labels),
        )


def prepare(workflow: object, root: Path | None = None, sender: "Sender | None" = None) -> PreparedWorkflow:
    """Prepare a workflow object or file for submission. `root` is the source tree, detected if it is None.

    With a `sender`, functions that another process cannot import travel by value. Raise InvalidWorkflow or UserError.
    """
    from coterie.engine.definition import Workflow
    from coterie.engine.functions.location import check_not_importing
    from coterie.engine.model import WorkflowSpec

    check_not_importing()
    if isinstance(workflow, Workflow):
        spec = workflow.spec(leaf=sender.encode_object) if sender else workflow.spec()
        prepared = _prepare_spec(spec, workflow.functions, root, sender)
        return replace(prepared, requirements=workflow.requirements, returned=workflow.returned)
    if isinstance(workflow, WorkflowSpec):
        return _prepare_spec(workflow, {}, root, None)
    if isinstance(workflow, str | Path):
        return prepare_file(Path(workflow), root)
    if hasattr(workflow, "build"):
        raise UserError(
            "a workflow function must be built with its arguments before it is submitted", "submit(etl.build(...))"
        )
    raise UserError(
        f"cannot submit an object of type {type(workflow).__name__}", "submit a Workflow or the path of a workflow file"
    )


def prepare_file(path: Path, root: Path | None = None) -> PreparedWorkflow:
    """Prepare a `coterie: 1` file. Raise InvalidWorkflow with the file, line and column of every error."""
    from coterie.engine.files.reader import read_workflow_file
    from coterie.source.git.git_command import find_source_root
    from coterie.system.input_files import is_engine_file

    root_dir = root or find_source_root(path)
    spec = read_workflow_file(path, root_dir)
    if not is_engine_file(path.read_text(errors="replace")):
        raise UserError(f"{path} is not an engine workflow file", "its first line must be `coterie: 1`")
    prepared = _serialize_spec(spec, {}, root_dir)
    return prepared if root else replace(prepared, tree=_find_file_root(path, root_dir, prepared.document))


def needs_source(document: "Mapping[str, Json]") -> bool:
    """Return whether any step may read the source tree, as function, shell and third-party steps do."""
    return any(_uses_source(step) for step in iter_all_steps(document["steps"]))


def _uses_source(step: "Mapping[str, Json]") -> bool:
    config = step.get("config", {})
    match step["type"]:
        case "process":
            return "function" in config
        case "data_validation":
            return "model" in config
        case "map" | "workflow":
            return False  # nested steps are checked separately
        case type_:
            return type_ not in SOURCELESS_STEP_TYPES


def _prepare_spec(
    spec: "WorkflowSpec", functions: Functions, root: Path | None, sender: "Sender | None"
) -> PreparedWorkflow:
    from coterie.engine.functions.location import get_import_path, is_interactive, unwrap_task
    from coterie.source.home_directories import contains_home

    root_dir = root or find_import_root([unwrap_task(function) for function in functions.values()])
    names: dict[str, str] = {}
    code: dict[str, Json] = {}
    for name, function in functions.items():
        try:
            names[name] = get_import_path(function, root_dir)
        except UserError:
            if sender is None:
                raise
            names[name] = name
            code[name] = sender.encode_function(function)
    prepared = _serialize_spec(spec, names, root_dir)
    for step in iter_all_steps(prepared.document["steps"]):
        if step["type"] == "process" and step["config"].get("function") in code:
            step["config"]["code"] = code[step["config"]["function"]]
    is_homeless = root is None and len(code) == len(functions) > 0 and is_interactive() and contains_home(root_dir)
    resolved = {names[name]: function for name, function in functions.items()}
    return replace(prepared, functions=resolved, has_tree=not is_homeless)


def _serialize_spec(spec: "WorkflowSpec", names: Mapping[str, str], root: Path) -> PreparedWorkflow:
    from coterie.engine.planning.spec_document import spec_to_bytes

    document: dict[str, Json] = json.loads(spec_to_bytes(spec))
    for step in iter_all_steps(document["steps"]):
        name = step.get("config", {}).get("function")
        if step["type"] == "process" and isinstance(name, str):
            step["config"]["function"] = _resolve_import_path(name, names)
    return PreparedWorkflow(spec, document, root)


def _resolve_import_path(name: str, names: Mapping[str, str]) -> str:
    if name in names:
        return names[name]
    if ":" in name:
        return name
    raise UserError(
        f"unknown function {name!r}: registered names are only valid in the process that registered them",
        f"pass the function itself to the task, or its import path: module:{name}",
    )


# --- source tree detection ---


def _find_common_project(imported: Path, working: Path) -> Path | None:
    from coterie.source.git.git_command import find_source_root
    from coterie.source.home_directories import contains_home

    project = find_source_root(working / "script.py")
    return project if imported.is_relative_to(project) and not contains_home(project) else None


def _find_file_root(path: Path, root_dir: Path, document: "Mapping[str, Json]") -> Path:
    """Return the working tree's root, or the file's directory if its modules are found only there."""
    directory = path.resolve().parent
    modules = {_get_top_module(step) for step in iter_all_steps(document["steps"])} - {""}
    is_at_root = all(
        _contains_module(root_dir, module) or _contains_module(root_dir / "src", module) for module in modules
    )
    return root_dir if is_at_root or not all(_contains_module(directory, module) for module in modules) else directory


def _get_top_module(step: "Mapping[str, Json]") -> str:
    config = step.get("config", {})
    name = config.get({"process": "function", "data_validation": "model"}.get(step["type"], ""))
    return name.partition(":")[0].partition(".")[0] if isinstance(name, str) else ""


def _contains_module(directory: Path, module: str) -> bool:
    return (directory / f"{module}.py").is_file() or (directory / module).is_dir()


def find_import_root(functions: Collection[Callable[..., Any]]) -> Path:
    """Return the root of the tree from which all the functions can be imported.

    This is the Git working tree if their modules are in its root or its src/ directory, and otherwise the directory
    that Python imports them from. Without functions, it is the tree that contains the script or the working directory.
    """
    from coterie.engine.functions.location import is_interactive
    from coterie.source.git.git_command import find_source_root

    directories = {directory for function in functions if (directory := _find_import_dir(function)) is not None}
    if len(directories) > 1:
        listing = " and ".join(sorted(map(str, directories)))
        raise UserError(
            f"the functions are imported from {listing}, but only one source tree can be uploaded",
            "specify a tree that contains all of them: submit(..., source=PATH)",
        )
    if not directories and functions and is_interactive():
        directories.add(Path.cwd())  # its imports find the modules there
    if directories:
        directory = directories.pop()
        root_dir = find_source_root(directory / "module.py")
        return root_dir if directory in (root_dir, root_dir / "src") else directory
    script = getattr(sys.modules["__main__"], "__file__", None)
    return find_source_root(Path(script) if script else Path.cwd() / "script.py")


def _find_import_dir(function: Callable[..., Any]) -> Path | None:
    """Return the directory from which the function's module was imported, or None for an installed module."""
    from coterie.engine.functions.location import PACKAGE_DIR_NAMES, is_interactive

    module = sys.modules.get(getattr(function, "__module__", ""))
    file = getattr(module, "__file__", None)
    if module is None or file is None or (module.__name__ == "__main__" and is_interactive()):
        return None  # built in or defined interactively; reported when the import path is resolved
    path = Path(file).resolve()
    if PACKAGE_DIR_NAMES & set(path.parts) or path.is_relative_to(Path(os.__file__).resolve().parent):
        return None
    parts = _get_module_name(module).split(".")
    depth = len(parts) + (path.name == "__init__.py")
    return path.parents[depth - 1]


def _get_module_name(module: ModuleType) -> str:
    """Return the module's import name. The main script counts as a top-level module."""
    if module.__name__ != "__main__":
        return module.__name__
    spec = module.__spec__
    return Path(str(module.__file__)).stem if spec is None else spec.name


def _warn(text: str) -> None:
    warnings.warn(text, stacklevel=2)


def upload_tree(
    client: Client,
    root: Path,
    on_warning: Callable[[str], None] = _warn,
    workflow: str = "",
    value_files: Collection[Path] = (),
    *,
    event: str = "",
    is_long_lived: bool = False,
    artifacts: dict[str, str] | None = None,
    sources: "MapSources | None" = None,
) -> str:
    """Archive and upload the tree at `root`, and return the name to use in the submission.

    `workflow` is the workflow's text, which may request more Git history than the latest commit. `on_warning` is called
    for each excluded file. `value_files` are the files from which secrets and variables were read. A tree that
    `is_long_lived` must be readable by any member that may join later. If there is no `workflow`, the files' times and
    modes are added to the run's `artifacts`. Raise UserError if the tree is too large or contains the home directory.
    """
    from coterie.source.attributes import ATTRIBUTES_ARTIFACT
    from coterie.source.directories import pack_attributes
    from coterie.source.home_directories import contains_home
    from coterie.source.requirements import find_requirements
    from coterie.source.tree import pack_for_run

    if contains_home(root):
        raise UserError(f"the source tree would be all of {root}", "move the workflow into its own directory")
    client.health()  # fails before archiving a large tree if the daemon is not running
    # Only a tree without any plain files is recognized as one that needs git, and Git LFS files are always plain.
    is_plain = is_long_lived or (bool(workflow) and find_requirements(root, [workflow]).lfs_files)
    pack = partial(pack_for_run, value_files=value_files, event="" if is_long_lived else event)
    with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
        tar = Path(directory) / "source.tar"
        if workflow:
            skipped = pack(root, tar, [workflow], is_plain)
        else:
            from coterie.client.map_sources import MapSources

            selection, skipped = (sources or MapSources()).pack(root, tar)
            if artifacts is not None:
                attributes = Path(directory) / "attributes.zip"
                pack_attributes(selection, attributes)
                artifacts[ATTRIBUTES_ARTIFACT] = client.put_blob(attributes, "/v1/exec/inputs")["cid"]
        for name in skipped:
            on_warning(f"excluded from the source tree: {name}")
        return client.upload(tar)
