"""Groups the problems of repositories by cause, for `doctor`, lists, the dashboard and notifications.

Machines of all releases publish their errors as text. An error names its request, so one revoked token or one outage of
a forge gives a different text for each repository and machine.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from coterie.formats.humanize import format_names

_MACHINE: Final = re.compile(r"on (.{1,64}?): (.*)", re.DOTALL)
_HOST_FAILURE: Final = re.compile(r"\b[A-Z]+ https?://([^/\s]+)\S*: (401|5\d\d)\b")
"""The responses that say nothing about the requested resource."""
_URL: Final = re.compile(r"(?:\b[A-Z]+ )?https?://([^/\s]+)\S*")


@dataclass(slots=True)
class _Group:
    texts: dict[str, str] = field(default_factory=dict[str, str])
    """By repository, without the machine."""
    machines: set[str] = field(default_factory=set[str])

    def format(self) -> str:
        name, text = next(iter(self.texts.items()))
        if len(self.texts) > 1 and not _HOST_FAILURE.search(text):  # there, one example gives a command that works
            text = _generalize(name, text)
        if self.machines:
            text = format_on_machine(format_names(sorted(self.machines)), text)
        return f"{format_names(list(self.texts))}: {text}"


def format_on_machine(machine: str, problem: str) -> str:
    return f"on {machine}: {problem}"


def is_rejected_token(problem: str) -> bool:
    failure = _HOST_FAILURE.search(problem)
    return failure is not None and failure[2] == "401"


def identify_cause(name: str, problem: str) -> str:
    """Return a key that is equal for the problems that have one cause. `name` is that of the problem's repository."""
    if failure := _HOST_FAILURE.search(problem):
        return f"{failure[1]} {failure[2]}"
    if located := _MACHINE.fullmatch(problem):
        problem = _URL.sub(r"\1", located[2])
    return _generalize(name, problem)


def group_findings(findings: Iterable[tuple[str, str]]) -> list[str]:
    """Format pairs of a repository's name and a problem, with one line for each cause."""
    groups: dict[str, _Group] = {}
    for name, problem in findings:
        group = groups.setdefault(identify_cause(name, problem), _Group())
        located = _MACHINE.fullmatch(problem)
        group.texts.setdefault(name, located[2] if located else problem)
        if located:
            group.machines.add(located[1])
    return [group.format() for group in groups.values()]


def _generalize(name: str, text: str) -> str:
    return re.sub(rf"(?:https?://)?{re.escape(name)}(?![\w-]|\.\w)", "REPOSITORY", text)
