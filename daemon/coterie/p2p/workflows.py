"""The workflow model of the compatibility API (`WorkflowStatus`, `WorkflowTask`), and workflow file metadata."""

import tempfile
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from coterie.p2p.keywords import accept_aliases
from coterie.system.input_files import read_workflow_text
from coterie_protocols.workflow.syntax.node_values import get_fields, read_literals
from coterie_protocols.workflow.syntax.tags import choose_route, read_tags_untrusted
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as YamlMapping
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted

PATH_CHARS_MAX: Final = 4096


class WorkflowStatus(StrEnum):
    """The state of a workflow.

    Workflows that the coterie runs go directly from PENDING to IN_PROGRESS. ASSIGNED means that a client program has
    claimed the workflow but not started it. CREATED and RUNNING apply only to a `Workflow` of the engine.
    """

    PENDING = "pending"
    ASSIGNED = "assigned"
    IN_PROGRESS = "in_progress"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    CREATED = "created"
    RUNNING = "running"

    @classmethod
    def _missing_(cls, value: object) -> "WorkflowStatus | None":
        """Match case-insensitively, treating hyphens and spaces as underscores."""
        normalized = str(value).strip().lower().replace("-", "_").replace(" ", "_")
        return next((status for status in cls if status.value == normalized), None)


COORDINATOR_STATUSES: Final = tuple(
    status for status in WorkflowStatus if status not in (WorkflowStatus.CREATED, WorkflowStatus.RUNNING)
)


@dataclass(slots=True)
class WorkflowTask:
    """Snapshot of a workflow. Times are in Unix seconds."""

    workflow_id: str
    name: str = ""
    workflow_file: str = ""
    inputs: Mapping[str, Any] = field(default_factory=dict[str, Any])
    priority: float = 5.0
    tags: list[str] = field(default_factory=list[str])
    status: WorkflowStatus = WorkflowStatus.PENDING
    assigned_peer: str | None = None
    created_at: float | None = None
    started_at: float | None = None
    completed_at: float | None = None
    result: Any = None
    error: str | None = None

    def to_dict(self) -> dict[str, Any]:
        """Return a JSON-serializable dict."""
        values = {name: getattr(self, name) for name in self.__dataclass_fields__}
        return {**values, "inputs": dict(self.inputs), "tags": list(self.tags), "status": self.status.value}


def parse_status(value: object) -> WorkflowStatus | None:
    """Return the matching status of a coordinator's workflow, or None if there is none."""
    try:
        status = WorkflowStatus(value)  # type: ignore[arg-type]
    except ValueError:
        return None
    return status if status in COORDINATOR_STATUSES else None


def parse_workflow_path(workflow: object) -> Path | None:
    """Return `workflow` as a path, or None if it is YAML text."""
    text = str(workflow)
    is_text = len(text) > PATH_CHARS_MAX or any(marker in text for marker in ("\0", "\n", ": "))
    return None if is_text and not isinstance(workflow, Path) else Path(text).expanduser()


@contextmanager
def ensure_workflow_file(workflow: str | Path) -> Generator[Path]:
    """Yield the workflow's path, using a temporary file if `workflow` is YAML text."""
    if (file := parse_workflow_path(workflow)) is not None:
        yield file
        return
    with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
        file = Path(directory) / "workflow.yml"
        file.write_text(str(workflow))
        yield file


@accept_aliases(path="workflow")
def parse_workflow_file(workflow: str | Path) -> dict[str, Any]:
    """Return the `name`, `tags`, `jobs` and `triggers` of a workflow, even if it is otherwise invalid.

    Raise UserError if the file does not exist.
    """
    file = parse_workflow_path(workflow)
    text = str(workflow) if file is None else read_workflow_text(file)
    tags = read_tags_untrusted(text)
    root, _ = read_yaml_untrusted(text)
    top = get_fields(root) if isinstance(root, YamlMapping) else {}
    jobs, triggers = top.get("jobs"), top.get("on")
    return {
        "name": tags.name or (file.stem if file else ""),
        "tags": list(tags.list_names()),
        "jobs": list(get_fields(jobs)) if isinstance(jobs, YamlMapping) else [],
        "triggers": list(
            get_fields(triggers) if isinstance(triggers, YamlMapping) else read_literals(triggers) if triggers else ()
        ),
    }


def normalize_tags(tags: Iterable[Any] | None) -> list[str]:
    """Convert `WorkflowTag` members or arbitrary tags to lowercase strings."""
    return [str(tag).strip().lower() for tag in ([tags] if isinstance(tags, str) else tags or ())]


def is_p2p_workflow(metadata: Mapping[str, Any]) -> bool:
    """Return whether a workflow with the tags in `metadata` may run peer to peer."""
    return choose_route(normalize_tags(metadata.get("tags")))[0] != "github"
