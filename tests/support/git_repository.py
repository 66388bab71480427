"""A git repository that tests modify through the git command."""

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

ENVIRON = {
    "GIT_AUTHOR_NAME": "Ada",
    "GIT_AUTHOR_EMAIL": "ada@example.org",
    "GIT_COMMITTER_NAME": "Ada",
    "GIT_COMMITTER_EMAIL": "ada@example.org",
    # These paths cannot exist. As root, `git config --global` would replace /dev/null itself with a file.
    "GIT_CONFIG_GLOBAL": "/dev/null/config",
    "GIT_CONFIG_SYSTEM": "/dev/null/config",
}


@dataclass(frozen=True, slots=True)
class WorkTree:
    """A git repository with a work tree."""

    directory: Path

    @classmethod
    def create(cls, directory: Path) -> "WorkTree":
        """Create an empty repository on branch `main`."""
        directory.mkdir(parents=True)
        tree = cls(directory)
        tree.git("init", "--quiet", "--initial-branch=main")
        return tree

    def git(self, *arguments: str) -> str:
        """Run git in the work tree and return its stdout."""
        process = subprocess.run(
            ["git", *arguments],
            cwd=self.directory,
            env={**os.environ, **ENVIRON},
            capture_output=True,
            text=True,
            check=True,
            timeout=30,
        )
        return process.stdout.strip()

    def write(self, files: Mapping[str, str]) -> None:
        """Write files without committing them."""
        for name, text in files.items():
            path = self.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)

    def commit(self, files: Mapping[str, str], message: str = "change") -> str:
        """Write and commit these files, and return the commit ID."""
        self.write(files)
        self.git("add", "--", *files)
        self.git("commit", "--quiet", "--allow-empty", "--message", message)
        return self.git("rev-parse", "HEAD")
