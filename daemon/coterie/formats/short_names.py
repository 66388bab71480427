"""The short names by which users refer to workflows, matrix jobs, repositories and statuses."""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

WORKFLOW_SUFFIXES: Final = (".yml", ".yaml")
_SEPARATORS: Final = re.compile(r"[\s(),/:]+")


def match_jobs(name: str, ids: Iterable[str]) -> list[str]:
    """Return the job IDs that `name` selects by the first rule that matches any.

    The rules are: the whole ID, a job's key, a prefix, and words of the ID in any order and case. By the last rule,
    `3.12` and `test/3.12` both select `test (ubuntu, 3.12)`.
    """
    ids, words = list(ids), _split_words(name)
    return (
        [id_ for id_ in ids if id_ == name]
        or [id_ for id_ in ids if id_.startswith(f"{name} (")]
        or [id_ for id_ in ids if id_.startswith(name)]
        or [id_ for id_ in ids if words and words <= _split_words(id_)]
    )


def match_named_jobs(name: str, names: Mapping[str, str]) -> list[str]:
    """Like `match_jobs`, given the display name of each job by ID. Names count only if no ID matches."""
    if ids := match_jobs(name, names):
        return ids
    matches = set(match_jobs(name, names.values()))
    return [id_ for id_, shown in names.items() if shown in matches]


def parse_run_number(text: str) -> int:
    """Return `github.run_number` as a number, or 0 if a submitter has set it to something else."""
    return int(text) if re.fullmatch(r"[0-9]{1,15}", text) else 0


class RunName(NamedTuple):
    """A run as the screens name it. Without a workflow it matches any, and without an attempt the latest."""

    workflow: str
    number: int
    attempt: int | None = None

    def matches(self, workflow: str, number: int, attempt: int) -> bool:
        is_same_number = number > 0 and number == self.number
        return (
            is_same_number and self.workflow.casefold() in ("", workflow.casefold()) and self.attempt in (None, attempt)
        )


def parse_run_name(text: str) -> RunName | None:
    """Parse `5`, `#5`, `CI #5` or `CI #5 (attempt 2)`. Such a name is never the prefix of an ID.

    Return None for anything else, including a bare number of six or more digits.
    """
    text = text.strip()
    if re.fullmatch(r"[0-9]{1,5}", text):
        return RunName("", int(text))
    match = re.fullmatch(r"(?:(.*) )?#([0-9]{1,15})(?: \(attempt ([0-9]{1,5})\))?", text)
    if match is None:
        return None
    workflow, number, attempt = match.groups("")
    return RunName(workflow.strip(), int(number), int(attempt) if attempt else None)


def name_run(workflow: str, number: int | None) -> str:
    """Return a name such as `CI #42`. A daemon without the run's plan omits the number."""
    return f"{workflow} #{number}" if number else workflow


def hide_placeholder(name: str) -> str:
    """Return a job's name for people, without the suffix that it has until its `if`, approval or matrix is decided."""
    return name.removesuffix(" (...)")


def _split_words(text: str) -> set[str]:
    return set(_SEPARATORS.split(text.casefold())) - {""}


def matches_path(name: str, path: str) -> bool:
    """Return whether `name` is a workflow's path or its last components, ignoring case and the file's extension.

    Both may start with a repository and a colon: `app:ci` matches `github.com/acme/app:.github/workflows/ci.yml`.
    """
    repository, _, file = name.rpartition(":")
    full_repository, _, full_file = path.rpartition(":")
    return (not repository or matches_tail(repository, full_repository)) and any(
        matches_tail(file + suffix, full_file) for suffix in ("", *WORKFLOW_SUFFIXES)
    )


def matches_tail(name: str, path: str) -> bool:
    """Return whether `name` is `path` or its last components, ignoring case."""
    return f"/{path}".casefold().endswith(f"/{name}".casefold())


def matches_status(name: str, status: str) -> bool:
    """Return whether a run's status matches a filter. `completed` matches any result, and an empty name everything."""
    return name in ("", status) or (name == "completed" and status in ("success", "failure", "cancelled"))
