"""Read the tags of a workflow file and determine its route: whether it runs peer to peer or on GitHub."""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from coterie_protocols.names import Placement
from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.yaml_nodes import Mapping as YamlMapping
from coterie_protocols.workflow.yaml_nodes import MappingEntry, Node, Scalar, Sequence
from coterie_protocols.workflow.yaml_reader import read_yaml_untrusted
from coterie_protocols.workflow.yaml_text import comments_untrusted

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
LABELS_REFUSED: Final = "GitHub rejects files that have the key 'labels'; use a '# P2P: TAG' comment instead"
BROKEN: Final = "it has errors and cannot run"
VARIABLES: Final = ("WORKFLOW_TAGS", "P2P_TAGS")
_COMMENT: Final = re.compile(r"#+\s*P2P:(?P<tags>[^#]*)", re.IGNORECASE)
_ANY_TAG: Final = re.compile("|".join(TAGS), re.IGNORECASE)
_LISTED: Final = re.compile(r"[^\s,;\[\]\"']+")
_IN_PROSE: Final = re.compile(r"\w+(?:-\w+)*")
_MEANT: Final = re.compile(r"p2p[-_]", re.IGNORECASE)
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

    def warnings(self) -> tuple[Problem, ...]:
        """Return all problems, including a warning for each unknown tag, in file order."""
        unknown = (Problem(_no_tag(tag), Position(tag.line, 1), "warning") for tag in self.unknown)
        return tuple(sorted((*unknown, *self.problems), key=lambda problem: problem.position))

    def names(self, job: str | None = None) -> tuple[str, ...]:
        """Return the sorted tag names of the whole file, or only those that apply to `job`."""
        return tuple(sorted({tag.name for tag in self.tags if job is None or tag.job in ("", job)}))


def read_tags_untrusted(source: str | bytes) -> WorkflowTags:
    """Read the tags of a workflow file. This function does not raise for any input.

    For invalid YAML, the result contains the error and the tags from the comments that precede it.
    """
    root, problems = read_yaml_untrusted(source)
    collector = _Found(list(problems))
    workflow = _entries(root)
    if root is not None and "jobs" not in workflow:
        collector.problems.append(Problem("not a workflow file: 'jobs' is missing", root.position))
    for line, comment in comments_untrusted(source, _COMMENT):
        collector.listed(comment["tags"], line, "comment")
    _read_place(collector, workflow, "")
    for key, job in _entries(workflow["jobs"].value if "jobs" in workflow else None).items():
        _read_place(collector, _entries(job.value), key)
    name = workflow["name"].value if "name" in workflow else None
    tags = tuple(sorted(dict.fromkeys(collector.tags), key=lambda tag: tag.line))
    route, reason = route_of(tag.name for tag in tags)
    if any(problem.severity == "error" for problem in collector.problems):
        reason = BROKEN
    return WorkflowTags(
        name=name.text if isinstance(name, Scalar) else "",
        tags=tags,
        unknown=tuple(collector.unknown),
        route=route,
        why=reason,
        problems=tuple(collector.problems),
    )


def tags_by_job(text: str, placement: Placement) -> dict[str, tuple[str, ...]]:
    """Return the tags by job key, in the format of `RunFacts`. The key "" holds the tags that apply to all jobs."""
    if _ANY_TAG.search(text) is None:  # most files have no tags, so avoid parsing them again
        return {}
    by_job: dict[str, set[str]] = {}
    for tag in read_tags_untrusted(text).tags:
        by_job.setdefault(tag.job if placement == "job" else "", set()).add(tag.name)
    return {job: tuple(sorted(tags)) for job, tags in by_job.items()}


def route_of(tags: Iterable[str]) -> tuple[Route, str]:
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
            f", which takes precedence over {_quoted(tags_by_route['github'])}" if tags_by_route["github"] else ""
        )
        return "p2p", f"it is tagged {_quoted(tags_by_route['p2p'])}{precedence}"
    if tags_by_route["github"]:
        return "github", f"it is tagged {_quoted(tags_by_route['github'])}"
    if tags_by_route["either"]:
        return "either", f"it is tagged {_quoted(tags_by_route['either'])}"
    if routes:
        return (
            "github",
            f"it has only descriptive tags ({_quoted(routes)}); add `p2p-only` or `p2p-eligible` to select a route",
        )
    return "github", "it has no tags"


def labels_without_route(labels: Iterable[str]) -> tuple[str, ...]:
    """Return the labels that a machine must offer. Routing tags in `runs-on` do not select machines."""
    return tuple(label for label in labels if TAGS.get(label) is None)


def nearest_tag(word: str) -> str:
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


def _no_tag(unknown: UnknownTag) -> str:
    suggestion = f"; did you mean '{unknown.near}'?" if unknown.near else ""
    return f"'{unknown.word}' is not a valid tag{suggestion}"


def _quoted(tags: Iterable[str]) -> str:
    return " and ".join(f"`{tag}`" for tag in tags)


@dataclass(slots=True)
class _Found:
    """The tags and problems collected from one file."""

    problems: list[Problem]
    tags: list[Tag] = field(default_factory=list[Tag])
    unknown: list[UnknownTag] = field(default_factory=list[UnknownTag])
    _words: int = 0

    def listed(self, text: str, line: int, source: str, job: str = "") -> None:
        """Treat every word in `text` as a tag."""
        if "${{" in text:
            self.warn(f"`{source}` contains an expression; only literal tags are supported", line)
            return
        for word in _LISTED.finditer(text):
            self._take(word[0], line, source, job, is_meant=True)

    def in_prose(self, text: str, line: int, source: str, job: str) -> None:
        """Add the words in free text that are tags or that start like one."""
        for word in _IN_PROSE.finditer(text):
            self._take(word[0], line, source, job, is_meant=_MEANT.match(word[0]) is not None)

    def _take(self, word: str, line: int, source: str, job: str, is_meant: bool) -> None:
        name = word.lower()
        if name not in TAGS and not is_meant:
            return
        self._words += 1
        if self._words == WORDS_MAX + 1:
            self.warn(f"only the first {WORDS_MAX} tags are read", line)
        if self._words > WORDS_MAX:
            return
        if name in TAGS:
            self.tags.append(Tag(name, line, source, job))
        else:
            self.unknown.append(UnknownTag(word[:WORD_CHARS_MAX], line, source, nearest_tag(word)))

    def warn(self, message: str, line: int) -> None:
        self.problems.append(Problem(message, Position(line, 1), "warning"))


def _read_place(collector: _Found, entries: Mapping[str, MappingEntry], job: str) -> None:
    """Collect the tags from the keys of a workflow or of one of its jobs."""
    if "name" in entries:
        for scalar in _scalars(entries["name"].value):
            collector.in_prose(scalar.text, scalar.line, "name", job)
    if "labels" in entries:
        collector.warn(LABELS_REFUSED, entries["labels"].key.line)
        for scalar in _scalars(entries["labels"].value):
            collector.listed(scalar.text, scalar.line, "labels", job)
    if job and "runs-on" in entries:
        runs_on = entries["runs-on"].value
        labels = _entries(runs_on).get("labels")
        for scalar in _scalars(labels.value if labels else runs_on):
            collector.in_prose(scalar.text, scalar.line, "runs-on", job)
    for name, entry in _entries(entries["env"].value if "env" in entries else None).items():
        if name in VARIABLES:
            for scalar in _scalars(entry.value):
                collector.listed(scalar.text, scalar.line, f"env.{name}", job)


def _entries(node: Node | None) -> dict[str, MappingEntry]:
    return {entry.key.text: entry for entry in node.entries} if isinstance(node, YamlMapping) else {}


def _scalars(node: Node) -> Iterator[Scalar]:
    """Yield the node if it is a scalar, or its scalar items if it is a sequence."""
    items = node.items if isinstance(node, Sequence) else (node,)
    yield from (item for item in items if isinstance(item, Scalar))
