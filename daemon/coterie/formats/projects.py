"""Tells whether two runs come from the same project."""

import hashlib
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Project:
    """`label` is for messages. Each other field is a hash, or is empty if the project has no such thing.

    `directory` is that of the project on its machine, or that from which it was cloned there. `origin` is the
    `OWNER/NAME` of its repository on a host, and `root` its first commit.
    """

    label: str
    directory: str
    origin: str = ""
    root: str = ""

    @property
    def id(self) -> str:
        return hash_mark(f"{self.directory} {self.origin} {self.root}")

    def encode(self) -> str:
        return f"{self.directory}:{self.origin}:{self.root}:{self.label}"

    def is_same(self, other: "Project") -> bool:
        """A fork has the same first commit, and a directory can get another repository, so neither is proof."""
        if self.origin and self.origin == other.origin:
            return True
        if self.root and other.root:
            is_fork = bool(self.origin and other.origin) and self.directory != other.directory
            return self.root == other.root and not is_fork
        return self.directory == other.directory

    def complete(self, other: "Project") -> "Project":
        """Add what the same project has gained since, so that its later clones are recognized."""
        if self.directory != other.directory:
            return self
        return replace(other, origin=other.origin or self.origin, root=other.root or self.root)


def parse_project_untrusted(text: str) -> Project | None:
    """Reverse `Project.encode`. A run of release 0.7.0 has no project, and neither has that of a repository."""
    try:
        directory, origin, root, label = text.split(":", 3)
    except ValueError:
        return None
    return Project(label, directory, origin, root)


def hash_mark(text: str) -> str:
    """Return a field of `Project`. Other machines must not learn a path."""
    return text and hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]
