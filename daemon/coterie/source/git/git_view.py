"""A view of a git repository without its configuration.

The configuration can name programs, such as filters, signature verifiers and remote helpers. Anyone with write access
to the repository could use it to run code as the daemon, outside any sandbox. Source: gitrepository-layout(5).
"""

import re
import tempfile
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coterie.sandbox.untrusted_files import FILE_SYSTEM_ROOT, read_guarded
from coterie.source.git.repository_names import resolve_origin

LOCAL_CONFIG_ONLY_ENV: Final[Mapping[str, str]] = {
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_ATTR_NOSYSTEM": "1",
}
"""The environment variables that make git ignore all configuration except the repository's."""
FILE_BYTES_MAX: Final = 1024 * 1024
_LINKED_ENTRIES: Final = ("objects", "refs", "packed-refs", "reftable", "shallow")
_SHA256: Final = re.compile(rb"^\s*objectformat\s*=\s*sha256\b", re.MULTILINE | re.IGNORECASE)


@contextmanager
def git_view(git_dir: Path, origin: str = "") -> Generator[Path]:
    """Yield a temporary git directory with the commits, branches and tags of `git_dir`, and a trusted configuration.

    `origin` is the URL or path to configure as its remote.
    """
    # For a linked worktree, `git_dir` only has HEAD. The rest is in the common directory.
    common = (
        git_dir / _read_small_file(git_dir / "commondir").decode("utf-8", "surrogateescape").rstrip("\n")
    ).resolve()
    with tempfile.TemporaryDirectory(prefix="coterie-git-") as temp_dir:
        view = Path(temp_dir) / ".git"
        view.mkdir()
        for name in _LINKED_ENTRIES:
            if (common / name).exists():
                (view / name).symlink_to(common / name)
        (view / "HEAD").write_bytes(_read_small_file(git_dir / "HEAD"))
        has_sha256 = _SHA256.search(_read_small_file(common / "config")) is not None
        (view / "config").write_text(
            _build_config(has_sha256, (common / "reftable").exists(), resolve_origin(git_dir, origin))
        )
        yield view


def _read_small_file(path: Path) -> bytes:
    """Return the content of a small file in the repository, or empty bytes if it is missing."""
    return (read_guarded(path, FILE_SYSTEM_ROOT, FILE_BYTES_MAX) or b"")[:FILE_BYTES_MAX]


def _build_config(has_sha256: bool, has_reftable: bool, origin: str) -> str:
    lines = ["[core]", "repositoryformatversion = 1", "bare = true", "attributesFile = /dev/null", "[extensions]"]
    if has_sha256:
        lines.append("objectFormat = sha256")
    if has_reftable:
        lines.append("refStorage = reftable")
    if origin:
        quoted = origin.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
        lines += ['[remote "origin"]', f'url = "{quoted}"']
    return "\n".join((*lines, ""))
