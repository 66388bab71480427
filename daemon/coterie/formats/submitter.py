"""What the job of a command or a Python workflow knows about the machine from which it was submitted."""

import json
import os
from pathlib import Path
from typing import Final, NamedTuple

from coterie_protocols.errors import UserError

SUBMITTER_VARIABLE: Final = "COTERIE_SUBMITTER"
"""In a job's `env`. The sandbox of such a job hides the project, and refuses writes that would be lost."""


class Submitter(NamedTuple):
    project: str
    """Its real path."""
    other_paths: tuple[str, ...] = ()
    """The home directory, and the project as the shell names it. Jobs cannot write there, but may have tools there."""
    has_set_up: bool = False
    """Whether the job runs a script first that may install programs anywhere."""
    keeps_repository: bool = False
    """Whether the project has a Git repository that neither travels nor is excluded."""

    @classmethod
    def describe(cls, tree: Path, *, has_set_up: bool = False, keeps_repository: bool = False) -> "Submitter":
        project = tree.resolve()
        working_dir = Path(os.environ.get("PWD", "/"))
        links = [path for path in (working_dir, *working_dir.parents) if os.path.realpath(path) == str(project)]
        paths = {os.environ.get("HOME", ""), *map(str, links)} - {str(project)}
        return cls(str(project), tuple(sorted(filter(os.path.isabs, paths))), has_set_up, keeps_repository)

    def encode(self) -> str:
        """Return JSON in which the runner finds no expression to evaluate."""
        return json.dumps(self._asdict()).replace("$", "\\u0024")

    @classmethod
    def decode(cls, text: str) -> "Submitter":
        """Raise UserError, because any workflow can set the variable."""
        try:
            fields = json.loads(text)
            flags = bool(fields["has_set_up"]), bool(fields.get("keeps_repository"))
            submitter = cls(fields["project"], tuple(fields["other_paths"]), *flags)
            is_valid = all(os.path.isabs(path) and "\0" not in path for path in submitter.paths)
        except (ValueError, KeyError, TypeError):
            pass
        else:
            if is_valid:
                return submitter
        raise UserError(f"the variable {SUBMITTER_VARIABLE} is reserved for Coterie", "remove it from the job's `env`")

    @property
    def paths(self) -> tuple[str, ...]:
        return self.project, *self.other_paths
