"""Find the secrets and configuration variables that a run can read, so that only those are sent with it."""

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Index, walk
from coterie_protocols.workflow.expressions.template import CLOSE, OPEN, split_template
from coterie_protocols.workflow.expressions.values import ExpressionError
from coterie_protocols.workflow.planning.calls import resolve_call
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE, TOKEN_NAME, list_token_names
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.syntax.yaml_nodes import MappingEntry, Node, Scalar, Sequence
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted

ScopedValues = Mapping[str, Mapping[str, str]]
"""Values by lower-case environment and then by upper-case name. The environment "" applies to all jobs."""

ALL: Final = "*"
"""A wildcard for all names. It is not a valid name itself."""

_NO_VALUES: Final[Mapping[str, str]] = {}
RUNNER_DEBUG_NAMES: Final = frozenset({"ACTIONS_STEP_DEBUG", "ACTIONS_RUNNER_DEBUG"})
"""The names that the runner itself reads to enable debug logging. Workflows do not have to reference them."""


@dataclass(slots=True)
class SecretUsage:
    """The secrets and variables that workflows reference, in upper case, and their environments, in lower case.

    A set contains ALL if a name can only be determined at run time, as with `secrets[matrix.name]`.
    """

    secrets: set[str] = field(default_factory=set[str])
    variables: set[str] = field(default_factory=set[str])
    environments: set[str] = field(default_factory=lambda: {""})
    reads_whole_github: bool = False

    def select_secrets(self, values: ScopedValues) -> ScopedValues:
        """Return the secrets that the run can read."""
        return self._select(values, self.secrets)

    def select_variables(self, values: ScopedValues) -> ScopedValues:
        """Return the variables that the run can read."""
        return self._select(values, self.variables)

    def _select(self, values: ScopedValues, names: set[str]) -> ScopedValues:
        selected = {
            scope: {
                name: value for name, value in entries.items() if ALL in names or name in names | RUNNER_DEBUG_NAMES
            }
            for scope, entries in values.items()
            if ALL in self.environments or scope in self.environments
        }
        return {scope: entries for scope, entries in selected.items() if entries}


def resolve_for_environment(values: ScopedValues, environment: str) -> dict[str, str]:
    """Return the values that a job sees: the values for all jobs, overridden by those of the job's environment."""
    general = values.get("", _NO_VALUES)
    return {**general, **values.get(environment.lower(), _NO_VALUES)} if environment else dict(general)


def find_secret_usage(sources: Iterable[str]) -> SecretUsage:
    """Return the secrets and variables that the workflow `sources` reference. Invalid files are skipped."""
    usage = SecretUsage()
    for text in sources:
        root, _ = read_yaml_untrusted(text)
        _scan(root, usage)
    return usage


def may_read_token(text: str, host_type: str = "") -> bool:
    """Return whether an expression in a workflow can read the job's token, by name or through a whole context."""
    usage = find_secret_usage([text])
    return usage.reads_whole_github or not usage.secrets.isdisjoint((*list_token_names(host_type), ALL))


def mentions_token(text: str, host_type: str) -> bool:
    """Return whether a part of a workflow, such as an input, names the job's token."""
    names = "|".join(sorted(list_token_names(host_type)))
    return re.search(rf"\b(github\.token|secrets\.({names}))\b", text, re.IGNORECASE) is not None


def list_unset_secrets(referenced: Iterable[str], available: Iterable[str], host_type: str) -> set[str]:
    """Return the referenced secrets that a user still has to provide, which excludes every name of the job's token."""
    return set(referenced).difference(available, (ALL,), list_token_names(host_type))


def find_job_secrets(name: str, files: Mapping[str, str], jobs: Container[str]) -> set[str]:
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
        secrets |= _find_file_secrets(files[current], excluded_jobs)
        calls = [job.call for job in file_jobs if job.call and job.key not in excluded_jobs]
        pending += [
            resolve_call(call.uses, "" if current == name else current) for call in calls if call.secrets is None
        ]
    return secrets


def _find_file_secrets(text: str, excluded_jobs: Container[str]) -> set[str]:
    """Return the secrets that a workflow file references outside of `excluded_jobs`."""
    root, _ = read_yaml_untrusted(text)
    usage = SecretUsage()
    for entry in root.entries if isinstance(root, MappingNode) else ():
        if entry.key.text != "jobs" or not isinstance(entry.value, MappingNode):
            _scan(entry.value, usage)
            continue
        for job in entry.value.entries:
            if job.key.text not in excluded_jobs:
                _scan(job.value, usage)
    return usage.secrets


def find_secrets_by_job(text: str) -> Mapping[str, set[str]]:
    """Map the key of each job in a workflow file to the secrets that it or the rest of the workflow references."""
    root, _ = read_yaml_untrusted(text)
    entries = [job for jobs in _get_values(root, "jobs") if isinstance(jobs, MappingNode) for job in jobs.entries]
    shared, secrets = _find_file_secrets(text, {entry.key.text for entry in entries}), dict[str, set[str]]()
    for entry in entries:
        _scan(entry.value, usage := SecretUsage())
        secrets[entry.key.text] = usage.secrets | shared
    return secrets


def find_environments_by_secret(text: str) -> Mapping[str, set[str]]:
    """Map the upper-case name of each secret in a workflow file to the environments of the jobs that read it."""
    root, _ = read_yaml_untrusted(text)
    environments: dict[str, set[str]] = {}
    for jobs in _get_values(root, "jobs"):
        for entry in jobs.entries if isinstance(jobs, MappingNode) else ():
            usage = SecretUsage()
            _scan(entry.value, usage)
            for name in usage.secrets:
                environments.setdefault(name, set()).update(usage.environments - {"", ALL, DEPENDABOT_SCOPE})
    return environments


def _get_values(node: Node | None, key: str) -> list[Node]:
    return [entry.value for entry in node.entries if entry.key.text == key] if isinstance(node, MappingNode) else []


def _scan(root: Node | None, usage: SecretUsage) -> None:
    for node in _walk_nodes(root):
        if isinstance(node, MappingEntry):
            _scan_entry(node, usage)
        elif OPEN in node.text:
            _scan_template(node.text, usage)


def _walk_nodes(root: Node | None) -> Iterator[MappingEntry | Scalar]:
    """Yield all scalars and mapping entries. A node is visited only once, even if aliases refer to it."""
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


def _scan_entry(entry: MappingEntry, usage: SecretUsage) -> None:
    key, value = entry.key.text, entry.value
    if key == "secrets" and isinstance(value, Scalar) and value.text == "inherit":
        usage.secrets.add(ALL)
    elif key == "if" and isinstance(value, Scalar) and OPEN not in value.text:
        _scan_template(f"{OPEN} {value.text} {CLOSE}", usage)
    elif key == "environment":
        name = value
        if isinstance(value, MappingNode):
            name = next((child.value for child in value.entries if child.key.text == "name"), value)
        if isinstance(name, Scalar):
            usage.environments.add(ALL if OPEN in name.text else name.text.lower())


def _scan_template(template: str, usage: SecretUsage) -> None:
    try:
        trees = [parse_expression(part.text).tree for part in split_template(template) if part.is_expression]
    except ExpressionError:
        return  # an invalid expression is never evaluated
    for tree in trees:
        nodes = list(walk(tree))
        github = set[str]()
        for context, names in (("secrets", usage.secrets), ("vars", usage.variables), ("github", github)):
            reference_count = sum(isinstance(node, Context) and node.name.lower() == context for node in nodes)
            literal_names = [name for node in nodes if (name := _get_property_name(node, context)) is not None]
            names.update(literal_names)
            if len(literal_names) < reference_count:
                names.add(ALL)
        usage.reads_whole_github |= ALL in github
        if "TOKEN" in github:
            usage.secrets.add(TOKEN_NAME)


def _get_property_name(node: object, context: str) -> str | None:
    """Return the upper-case name in `CONTEXT.NAME` or `CONTEXT['NAME']`, or None for any other node."""
    match node:
        case Index(Context(name), Constant(str(key))) if name.lower() == context:
            return key.upper()
        case _:
            return None
