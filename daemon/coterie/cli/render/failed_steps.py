"""The last lines of failed steps, shown again where a run ends: among the lines of many jobs they are hard to find."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coterie.cli.render.log_blocks import lines_of
from coterie.cli.render.log_text import readable
from coterie.cli.render.output import paint, show
from coterie.formats.log_lines import lines_of_step
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import JobStepsDocument, RunDocument, StepDocument

FAILURE_LINES: Final = 20
FAILURES_MAX: Final = 8
END_BYTES: Final = 256 * 1024
"""The end of a log that is searched for a step that failed."""


@dataclass(frozen=True, slots=True)
class FailedStep:
    """A step that failed, and its last lines."""

    title: str
    lines: tuple[str, ...]


def print_failures(failed: Mapping[str, FailedStep]) -> None:
    """The ends of the steps that failed, by job."""
    for job, failure in list(failed.items())[:FAILURES_MAX]:
        show(f"\n{paint('✗', 'red')} {paint(f'{job}: {failure.title}', 'bold')}")
        for line in failure.lines:
            show(line)


def failures_of(client: "Client", run: "RunDocument", jobs: "Sequence[JobStepsDocument]") -> dict[str, FailedStep]:
    """The failed steps of a run of the coterie; `jobs` has its steps. A log that cannot be had now is left out."""
    if "folder" in run:  # it ran in a terminal of its own, which has shown them
        return {}
    failed = {job["id"] for job in run["jobs"] if job["status"] == "failure"}
    is_one_log = run["placement"] == "run"
    found: dict[str, FailedStep] = {}
    for job in jobs:
        step = next((step for step in job["steps"] if step["conclusion"] == "failure"), None)
        if step is None or job["id"] not in failed or len(found) == FAILURES_MAX:
            continue
        with suppress(UserError):
            log = lines_of(client.log(run["run"], job["id"], None, False, -END_BYTES))
            if lines := _printed(log, step, f"{job['id']} | " if is_one_log else ""):
                found[job["id"]] = FailedStep(step["name"], lines)
    return found


def _printed(log: Iterable[str], step: "StepDocument", prefix: str) -> tuple[str, ...]:
    """The last lines that the step printed."""
    lines = lines_of_step(log, step["started_at"], step["ended_at"], prefix)
    shown = [f"  {text}" for line in lines if (text := readable(line)) is not None]
    return tuple(shown[-FAILURE_LINES:])
