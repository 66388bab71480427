"""Read the tags of a workflow file and determine its route: whether it runs peer to peer or on GitHub."""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from coterie_protocols.names import Placement
from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as YamlMapping
from coterie_protocols.workflow.syntax.yaml_nodes import MappingEntry, Node, Scalar, Sequence
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted
from coterie_protocols.workflow.syntax.yaml_text import find_comments_untrusted

Route = Literal["p2p", "github", "either"]

TAGS: Final[Mapping[str, Route | None]] = {
    "p2p-only": "p2p",
    "p2p-workflow": "p2p",
    "offline-workflow": "p2p",
    "p2p-eligible": "either",
    "github-api": "github",
    "unit-test": "github",
    "code-generation": None,
    "web-scraping": None,
    "data-processing": None,
}
"""The route that each tag selects. None marks a descriptive tag that does not affect routing."""

WORDS_MAX: Final = 200
"""The maximum number of candidate tags, valid or not, read from one file. Any more are skipped with a warning."""
WORD_CHARS_MAX: Final = 64
LABELS_KEY_WARNING: Final = "GitHub rejects files that have the key 'labels'; use a '# P2P: TAG' comment instead"
INVALID_WORKFLOW_REASON: Final = "it has errors and cannot run"
TAG_VARIABLES: Final = ("WORKFLOW_TAGS", "P2P_TAGS")
_COMMENT: Final = re.compile(r"#+\s*P2P:(?P<tags>[^#]*)", re.IGNORECASE)
_ANY_TAG: Final = re.compile("|".join(TAGS), re.IGNORECASE)
_LIST_WORD: Final = re.compile(r"[^\s,;\[\]\"']+")
_TEXT_WORD: Final = re.compile(r"\w+(?:-\w+)*")
_TAG_PREFIX: Final = re.compile(r"p2p[-_]", re.IGNORECASE)
"""The prefix that marks a word in a name or label as an intended tag."""


class Tag(NamedTuple):
    """A tag in a workflow file.

    `place` is its source: `name`, `labels`, `runs-on`, `env.WORKFLOW_TAGS`, `env.P2P_TAGS` or `comment`. `job` is the
    key of the job that it applies to, or empty if it applies to the whole workflow.
    """

    name: str
    line: int
    place: str
    job: str = ""


class UnknownTag(NamedTuple):
    """An unrecognized tag. `near` is the most similar valid tag, or empty if there is none."""

    word: str
    line: int
    place: str
    near: str = ""


@dataclass(frozen=True, slots=True)
class WorkflowTags:
    """The tags of a workflow file and the route that they select. `why` is a human-readable explanation.

    `problems` holds parse errors, and warnings about anything that GitHub or Coterie would not handle as written.
    """

    name: str = ""
    tags: tuple[Tag, ...] = ()
    unknown: tuple[UnknownTag, ...] = ()
    route: Route = "github"
    why: str = ""
    problems: tuple[Problem, ...] = ()

    def collect_warnings(self) -> tuple[Problem, ...]:
        """Return all problems, including a warning for each unknown tag, in file order."""
        unknown = (Problem(_format_unknown_tag(tag), Position(tag.line, 1), "warning") for tag in self.unknown)
        return tuple(sorted((*unknown, *self.problems), key=lambda problem: problem.position))

    def list_names(self, job: str | None = None) -> tuple[str, ...]:
        """Return the sorted tag names of the whole file, or only those that apply to `job`."""
        return tuple(sorted({tag.name for tag in self.tags if job is None or tag.job in ("", job)}))


def read_tags_untrusted(source: str | bytes) -> WorkflowTags:
    """Read the tags of a workflow file. This function does not raise for any input.

    For invalid YAML, the result contains the error and the tags from the comments that precede it.
    """
    root, problems = read_yaml_untrusted(source)
    collector = _TagCollector(list(problems))
    workflow = _get_entries(root)
    if root is not None and "jobs" not in workflow:
        collector.problems.append(Problem("not a workflow file: 'jobs' is missing", root.position))
    for line, comment in find_comments_untrusted(source, _COMMENT):
        collector.add_list(comment["tags"], line, "comment")
    _collect_tags(collector, workflow, "")
    for key, job in _get_entries(workflow["jobs"].value if "jobs" in workflow else None).items():
        _collect_tags(collector, _get_entries(job.value), key)
    name = workflow["name"].value if "name" in workflow else None
    tags = tuple(sorted(dict.fromkeys(collector.tags), key=lambda tag: tag.line))
    route, reason = choose_route(tag.name for tag in tags)
    if any(problem.severity == "error" for problem in collector.problems):
        reason = INVALID_WORKFLOW_REASON
    return WorkflowTags(
        name=name.text if isinstance(name, Scalar) else "",
        tags=tags,
        unknown=tuple(collector.unknown),
        route=route,
        why=reason,
        problems=tuple(collector.problems),
    )


def group_tags_by_job(text: str, placement: Placement) -> dict[str, tuple[str, ...]]:
    """Return the tags by job key, in the format of `RunFacts`. The key "" holds the tags that apply to all jobs."""
    if _ANY_TAG.search(text) is None:  # most files have no tags, so avoid parsing them again
        return {}
    by_job: dict[str, set[str]] = {}
    for tag in read_tags_untrusted(text).tags:
        by_job.setdefault(tag.job if placement == "job" else "", set()).add(tag.name)
    return {job: tuple(sorted(tags)) for job, tags in by_job.items()}


def choose_route(tags: Iterable[str]) -> tuple[Route, str]:
    """Return the route for a workflow with these tags, and the reason. Unknown tags are ignored.

    `p2p-only` and its synonyms take precedence over `github-api` and `unit-test`, which take precedence over
    `p2p-eligible`.
    """
    routes = {tag: TAGS[tag] for tag in sorted(set(tags)) if tag in TAGS}
    tags_by_route = {
        route: [tag for tag, tag_route in routes.items() if tag_route == route] for route in ("p2p", "github", "either")
    }
    if tags_by_route["p2p"]:
        precedence = (
            f", which takes precedence over {_format_tags(tags_by_route['github'])}" if tags_by_route["github"] else ""
        )
        return "p2p", f"it is tagged {_format_tags(tags_by_route['p2p'])}{precedence}"
    if tags_by_route["github"]:
        return "github", f"it is tagged {_format_tags(tags_by_route['github'])}"
    if tags_by_route["either"]:
        return "either", f"it is tagged {_format_tags(tags_by_route['either'])}"
    if routes:
        return (
            "github",
            (
                f"it has only descriptive tags ({_format_tags(routes)}); add `p2p-only` or `p2p-eligible` to "
                f"select a route"
            ),
        )
    return "github", "it has no tags"


def strip_routing_tags(labels: Iterable[str]) -> tuple[str, ...]:
    """Return the labels that a machine must offer. Routing tags in `runs-on` do not select machines."""
    return tuple(label for label in labels if TAGS.get(label) is None)


def suggest_tag(word: str) -> str:
    """Return the valid tag that is most similar to `word`, or an empty string if none is close."""
    from difflib import get_close_matches  # imported lazily, since most files never need it

    normalized = word[:WORD_CHARS_MAX].lower().replace("_", "-")
    return next(iter(get_close_matches(normalized, TAGS, n=1)), "")


def tags_to_json(workflow_tags: WorkflowTags) -> dict[str, object]:
    """Return the tags, route and problems of a file as JSON."""
    return {
        "name": workflow_tags.name,
        "route": workflow_tags.route,
        "why": workflow_tags.why,
        "tags": [tag._asdict() for tag in workflow_tags.tags],
        "unknown": [tag._asdict() for tag in workflow_tags.unknown],
        "problems": [
            {"message": problem.message, "line": problem.position.line, "severity": problem.severity}
            for problem in workflow_tags.problems
        ],
    }


def _format_unknown_tag(unknown: UnknownTag) -> str:
    suggestion = f"; did you mean '{unknown.near}'?" if unknown.near else ""
    return f"'{unknown.word}' is not a valid tag{suggestion}"


def _format_tags(tags: Iterable[str]) -> str:
    return " and ".join(f"`{tag}`" for tag in tags)


@dataclass(slots=True)
class _TagCollector:
    """The tags and problems collected from one file."""

    problems: list[Problem]
    tags: list[Tag] = field(default_factory=list[Tag])
    unknown: list[UnknownTag] = field(default_factory=list[UnknownTag])
    _word_count: int = 0

    def add_list(self, text: str, line: int, source: str, job: str = "") -> None:
        """Treat every word in `text` as a tag."""
        if "${{" in text:
            self.warn(f"`{source}` contains an expression; only literal tags are supported", line)
            return
        for word in _LIST_WORD.finditer(text):
            self._add_word(word[0], line, source, job, is_intended_tag=True)

    def scan_text(self, text: str, line: int, source: str, job: str) -> None:
        """Add the words in free text that are tags or that start like one."""
        for word in _TEXT_WORD.finditer(text):
            self._add_word(word[0], line, source, job, is_intended_tag=_TAG_PREFIX.match(word[0]) is not None)

    def _add_word(self, word: str, line: int, source: str, job: str, is_intended_tag: bool) -> None:
        name = word.lower()
        if name not in TAGS and not is_intended_tag:
            return
        self._word_count += 1
        if self._word_count == WORDS_MAX + 1:
            self.warn(f"only the first {WORDS_MAX} tags are read", line)
        if self._word_count > WORDS_MAX:
            return
        if name in TAGS:
            self.tags.append(Tag(name, line, source, job))
        else:
            self.unknown.append(UnknownTag(word[:WORD_CHARS_MAX], line, source, suggest_tag(word)))

    def warn(self, message: str, line: int) -> None:
        self.problems.append(Problem(message, Position(line, 1), "warning"))


def _collect_tags(collector: _TagCollector, entries: Mapping[str, MappingEntry], job: str) -> None:
    """Collect the tags from the keys of a workflow or of one of its jobs."""
    if "name" in entries:
        for scalar in _iter_scalars(entries["name"].value):
            collector.scan_text(scalar.text, scalar.line, "name", job)
    if "labels" in entries:
        collector.warn(LABELS_KEY_WARNING, entries["labels"].key.line)
        for scalar in _iter_scalars(entries["labels"].value):
            collector.add_list(scalar.text, scalar.line, "labels", job)
    if job and "runs-on" in entries:
        runs_on = entries["runs-on"].value
        labels = _get_entries(runs_on).get("labels")
        for scalar in _iter_scalars(labels.value if labels else runs_on):
            collector.scan_text(scalar.text, scalar.line, "runs-on", job)
    for name, entry in _get_entries(entries["env"].value if "env" in entries else None).items():
        if name in TAG_VARIABLES:
            for scalar in _iter_scalars(entry.value):
                collector.add_list(scalar.text, scalar.line, f"env.{name}", job)


def _get_entries(node: Node | None) -> dict[str, MappingEntry]:
    return {entry.key.text: entry for entry in node.entries} if isinstance(node, YamlMapping) else {}


def _iter_scalars(node: Node) -> Iterator[Scalar]:
    """Yield the node if it is a scalar, or its scalar items if it is a sequence."""
    items = node.items if isinstance(node, Sequence) else (node,)
    yield from (item for item in items if isinstance(item, Scalar))
