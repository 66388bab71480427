"""Checks the steps that `--break-before` names, before the run starts."""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from glob import escape
from typing import Final

from coterie.actions.runner.debug.breakpoints import get_title, matches_step, normalize_name
from coterie_protocols.errors import suggest_names
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.run_options import NotInWorkflow
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

_EXPRESSION: Final = re.compile(r"\$\{\{.*?\}\}")


def check_breakpoints(names: Iterable[str], submission: Submission) -> None:
    """Raise NotInWorkflow if a name cannot match any step of the run, including the steps of called workflows."""
    steps = [step for job in submission.plan.jobs for step in job.steps]
    for file, text in submission.files.items():
        called = None if file == submission.plan.file else parse_workflow_untrusted(text)[0]
        steps += [step for job in called.jobs for step in job.steps] if called else []
    titles = list(dict.fromkeys(map(get_title, steps)))
    patterns = ["*".join(map(escape, _EXPRESSION.split(normalize_name(title)))) for title in titles]
    for name in names:
        is_known = any(matches_step(name, step, get_title(step)) for step in steps)
        if not is_known and not any(fnmatchcase(normalize_name(name), pattern) for pattern in patterns):
            ids = dict.fromkeys(step.id for step in steps if not step.id.startswith("__"))
            raise NotInWorkflow(f"{submission.plan.file} has no step {name!r}", suggest_names(name, [*ids, *titles]))
