"""What the commands that take a pattern such as `acme/*` have in common."""

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

from coterie.cli.render.output import print_message
from coterie.client.calls.client import GIT_TIMEOUT_S, Client, DaemonNotRunning
from coterie.client.calls.connection import Body
from coterie.formats.documents import PatternDocument
from coterie.formats.findings import group_findings
from coterie.formats.humanize import format_names
from coterie_protocols.errors import UserError

T = TypeVar("T")


def has_wildcard(location: str) -> bool:
    """Return whether a resolved location is meant as a pattern. A directory's name may contain anything."""
    return "*" in location and not location.startswith(("/", "file://"))


def add_pattern(client: Client, request: Body) -> PatternDocument:
    document: PatternDocument = client.post("/v1/repositories/patterns", request, timeout_s=GIT_TIMEOUT_S)
    return document


def apply_to_each(names: Iterable[str], action: Callable[[str], T], failures: dict[str, str]) -> dict[str, T]:
    """Return the result for each repository, and add the errors of the others to `failures`."""
    results: dict[str, T] = {}
    for name in names:
        try:
            results[name] = action(name)
        except DaemonNotRunning:
            raise
        except UserError as error:
            failures[name] = "; ".join(filter(None, (error.message, error.hint)))
    return results


def print_findings(findings: Iterable[tuple[str, str]], prefix: str = "") -> None:
    for line in group_findings(findings):
        print_message(prefix + line)


def list_waiting(pattern: PatternDocument) -> list[str]:
    return [
        f"{item['repository']} waits for an admin ({item['reason']}); to add it: {item['command']}"
        for item in pattern["waiting"]
    ]


def print_left_out(pattern: PatternDocument) -> None:
    for line in (*pattern["notes"], *list_waiting(pattern)):
        print_message(line)
    if removed := pattern["removed"]:
        print_message(f"left out, because they were removed: {format_names(removed)}; to restore one, add it by name")
    if not (pattern["selected"] or pattern["waiting"] or removed):
        hint = "check the name, and that the token can read private repositories"
        print_message(f"warning: no repository matches {pattern['pattern']}; {hint}")


def require_success(failures: Mapping[str, str], total: int) -> None:
    if failures:
        print_findings(failures.items())
        message = f"the command failed for {len(failures)} of {total} repositories"
        raise UserError(message, "correct that, and repeat the command to continue")
