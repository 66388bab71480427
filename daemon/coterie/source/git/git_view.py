"""A git repository without its configuration, which can name programs: filters, signature checks, helpers of remotes.

Whoever can write to a repository would have them run as the daemon, outside of every sandbox.
Source: gitrepository-layout(5).
"""

import re
import tempfile
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coterie.sandbox.untrusted_files import EVERYWHERE, read_guarded

OURS_ALONE: Final[Mapping[str, str]] = {
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_ATTR_NOSYSTEM": "1",
}
"""The environment in which git reads no configuration but that of the repository."""
FILE_BYTES_MAX: Final = 1024 * 1024
_SHARED: Final = ("objects", "refs", "packed-refs", "reftable", "shallow")
_SHA256: Final = re.compile(rb"^\s*objectformat\s*=\s*sha256\b", re.MULTILINE | re.IGNORECASE)


@contextmanager
def git_view(git_dir: Path, origin: str = "") -> Generator[Path]:
    """A git directory with the commits, branches and tags of `git_dir`, and a configuration of ours alone.

    `origin` is the URL or path that it tells of its remote.
    """
    # A work tree that was added to a repository has only its HEAD in `git_dir`.
    common = (git_dir / _text(git_dir / "commondir").decode("utf-8", "surrogateescape").rstrip("\n")).resolve()
    with tempfile.TemporaryDirectory(prefix="coterie-git-") as folder:
        view = Path(folder) / ".git"
        view.mkdir()
        for name in _SHARED:
            if (common / name).exists():
                (view / name).symlink_to(common / name)
        (view / "HEAD").write_bytes(_text(git_dir / "HEAD"))
        has_sha256 = _SHA256.search(_text(common / "config")) is not None
        (view / "config").write_text(_config(has_sha256, (common / "reftable").exists(), _absolute(git_dir, origin)))
        yield view


def _text(path: Path) -> bytes:
    """A small file of the repository; nothing where there is none."""
    return (read_guarded(path, EVERYWHERE, FILE_BYTES_MAX) or b"")[:FILE_BYTES_MAX]


def _absolute(git_dir: Path, origin: str) -> str:
    is_path = origin and ":" not in origin.partition("/")[0]
    return str((git_dir / origin).resolve()) if is_path else origin


def _config(has_sha256: bool, has_reftable: bool, origin: str) -> str:
    lines = ["[core]", "repositoryformatversion = 1", "bare = true", "attributesFile = /dev/null", "[extensions]"]
    if has_sha256:
        lines.append("objectFormat = sha256")
    if has_reftable:
        lines.append("refStorage = reftable")
    if origin:
        quoted = origin.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
        lines += ['[remote "origin"]', f'url = "{quoted}"']
    return "\n".join((*lines, ""))
