"""Find the secrets and configuration variables that a run can read, so that only those are sent with it."""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.workflow.calls import resolved
from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Index, walk
from coterie_protocols.workflow.expressions.template import CLOSE, OPEN, parts_of
from coterie_protocols.workflow.expressions.values import ExpressionError
from coterie_protocols.workflow.parser import parse_workflow_untrusted
from coterie_protocols.workflow.value_names import TOKEN_NAME
from coterie_protocols.workflow.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.yaml_nodes import MappingEntry, Node, Scalar, Sequence
from coterie_protocols.workflow.yaml_reader import read_yaml_untrusted

Scoped = Mapping[str, Mapping[str, str]]
"""Values by lower-case environment and then by upper-case name. The environment "" applies to all jobs."""

ALL: Final = "*"
"""A wildcard for all names. It is not a valid name itself."""

_NOTHING: Final[Mapping[str, str]] = {}
ASKED_BY_RUNNER: Final = frozenset({"ACTIONS_STEP_DEBUG", "ACTIONS_RUNNER_DEBUG"})
"""The names that the runner itself reads to enable debug logging. Workflows do not have to reference them."""


@dataclass(frozen=True, slots=True)
class ValuesUsed:
    """The secrets and variables that workflows reference, in upper case, and their environments, in lower case.

    A set contains ALL if a name can only be determined at run time, as with `secrets[matrix.name]`.
    """

    secrets: set[str] = field(default_factory=set[str])
    variables: set[str] = field(default_factory=set[str])
    environments: set[str] = field(default_factory=lambda: {""})

    def needed_secrets(self, values: Scoped) -> Scoped:
        """Return the secrets that the run can read."""
        return self._needed(values, self.secrets)

    def needed_variables(self, values: Scoped) -> Scoped:
        """Return the variables that the run can read."""
        return self._needed(values, self.variables)

    def _needed(self, values: Scoped, names: set[str]) -> Scoped:
        selected = {
            scope: {name: value for name, value in entries.items() if ALL in names or name in names | ASKED_BY_RUNNER}
            for scope, entries in values.items()
            if ALL in self.environments or scope in self.environments
        }
        return {scope: entries for scope, entries in selected.items() if entries}


def values_for(values: Scoped, environment: str) -> dict[str, str]:
    """Return the values that a job sees: those for all jobs, overridden by those of its environment."""
    general = values.get("", _NOTHING)
    return {**general, **values.get(environment.lower(), _NOTHING)} if environment else dict(general)


def values_used(sources: Iterable[str]) -> ValuesUsed:
    """Return the secrets and variables that the workflow `sources` reference. Invalid files are skipped."""
    usage = ValuesUsed()
    for text in sources:
        root, _ = read_yaml_untrusted(text)
        _take(root, usage)
    return usage


def secrets_asked_for(name: str, files: Mapping[str, str], jobs: Container[str]) -> set[str]:
    """Return the secrets that `jobs` in the workflow `name` read, including those that called workflows inherit."""
    secrets: set[str] = set()
    pending, seen = [name], set[str]()
    while pending:
        current = pending.pop()
        if current in seen or current not in files:
            continue
        seen.add(current)
        workflow, _ = parse_workflow_untrusted(files[current])
        file_jobs = workflow.jobs if workflow else ()
        excluded_jobs = {job.key for job in file_jobs if current == name and job.key not in jobs}
        secrets |= _secrets_read(files[current], excluded_jobs)
        calls = [job.call for job in file_jobs if job.call and job.key not in excluded_jobs]
        pending += [resolved(call.uses, "" if current == name else current) for call in calls if call.secrets is None]
    return secrets


def _secrets_read(text: str, excluded_jobs: Container[str]) -> set[str]:
    """Return the secrets that a workflow file references outside of `excluded_jobs`."""
    root, _ = read_yaml_untrusted(text)
    usage = ValuesUsed()
    for entry in root.entries if isinstance(root, MappingNode) else ():
        if entry.key.text != "jobs" or not isinstance(entry.value, MappingNode):
            _take(entry.value, usage)
            continue
        for job in entry.value.entries:
            if job.key.text not in excluded_jobs:
                _take(job.value, usage)
    return usage.secrets


def environments_by_secret(text: str) -> Mapping[str, set[str]]:
    """Map the upper-case name of each secret in a workflow file to the environments of the jobs that read it."""
    root, _ = read_yaml_untrusted(text)
    environments: dict[str, set[str]] = {}
    for jobs in _values_of(root, "jobs"):
        for entry in jobs.entries if isinstance(jobs, MappingNode) else ():
            usage = ValuesUsed()
            _take(entry.value, usage)
            for name in usage.secrets:
                environments.setdefault(name, set()).update(usage.environments - {"", ALL})
    return environments


def _values_of(node: Node | None, key: str) -> list[Node]:
    return [entry.value for entry in node.entries if entry.key.text == key] if isinstance(node, MappingNode) else []


def _take(root: Node | None, usage: ValuesUsed) -> None:
    for node in _nodes(root):
        if isinstance(node, MappingEntry):
            _take_entry(node, usage)
        elif OPEN in node.text:
            _take_template(node.text, usage)


def _nodes(root: Node | None) -> Iterator[MappingEntry | Scalar]:
    """Yield all scalars and mapping entries. A node that aliases repeat is visited only once."""
    pending: list[Node] = [] if root is None else [root]
    seen: set[int] = set()
    while pending:
        node = pending.pop()
        if id(node) in seen:
            continue
        seen.add(id(node))
        if isinstance(node, Scalar):
            yield node
        elif isinstance(node, Sequence):
            pending.extend(node.items)
        else:
            yield from node.entries
            pending.extend(part for entry in node.entries for part in entry)


def _take_entry(entry: MappingEntry, usage: ValuesUsed) -> None:
    key, value = entry.key.text, entry.value
    if key == "secrets" and isinstance(value, Scalar) and value.text == "inherit":
        usage.secrets.add(ALL)
    elif key == "if" and isinstance(value, Scalar) and OPEN not in value.text:
        _take_template(f"{OPEN} {value.text} {CLOSE}", usage)
    elif key == "environment":
        name = value
        if isinstance(value, MappingNode):
            name = next((child.value for child in value.entries if child.key.text == "name"), value)
        if isinstance(name, Scalar):
            usage.environments.add(ALL if OPEN in name.text else name.text.lower())


def _take_template(template: str, usage: ValuesUsed) -> None:
    try:
        trees = [parse_expression(part.text).tree for part in parts_of(template) if part.is_expression]
    except ExpressionError:
        return  # an invalid expression is never evaluated
    for tree in trees:
        nodes = list(walk(tree))
        if any(_name_in(node, "github") == "TOKEN" for node in nodes):
            usage.secrets.add(TOKEN_NAME)
        for context, names in (("secrets", usage.secrets), ("vars", usage.variables)):
            reference_count = sum(isinstance(node, Context) and node.name.lower() == context for node in nodes)
            literal_names = [name for node in nodes if (name := _name_in(node, context)) is not None]
            names.update(literal_names)
            if len(literal_names) < reference_count:
                names.add(ALL)


def _name_in(node: object, context: str) -> str | None:
    """Return the upper-case name in `CONTEXT.NAME` or `CONTEXT['NAME']`, or None for any other node."""
    match node:
        case Index(Context(name), Constant(str(key))) if name.lower() == context:
            return key.upper()
        case _:
            return None
