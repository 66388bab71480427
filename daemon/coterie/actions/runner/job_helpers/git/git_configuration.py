"""Keeps the machine's Git configuration from changing the files of a checkout.

The same commit must give the same workspace on every machine, whatever line endings, filters, hooks and templates its
/etc/gitconfig selects. The user's configuration never applies, because a job has its own HOME. Settings that earlier
steps saved there do apply, as on GitHub.

Source: git-config(1); actions/checkout, src/git-command-manager.ts.
"""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from coterie.actions.runner.job_helpers.git.git_program import Git
from coterie_protocols.errors import UserError

_ACCESS_SETTINGS: Final = (
    *("credential.", "http.", "protocol.", "safe.", "ssh.", "url.", "core.gitproxy", "core.sshcommand"),
    *("lfs.customtransfer.", "lfs.standalonetransferagent"),
)
"""The prefixes of the system settings that still apply, because a machine may need them to reach a remote."""
_NEUTRAL_SETTINGS: Final = (
    *_ACCESS_SETTINGS,
    *("advice.", "alias.", "branch.", "color.", "gc.", "init.defaultbranch", "lfs.", "remote.", "user."),
    *("core.repositoryformatversion=0", "core.filemode=true", "core.bare=false", "core.logallrefupdates"),
)
_NEUTRAL_VARIABLES: Final = (
    *("GIT_CONFIG_", "GIT_ATTR_NOSYSTEM", "GIT_LFS_", "GIT_SSH", "GIT_SSL_", "GIT_TERMINAL_PROMPT"),
    *("GIT_AUTHOR_", "GIT_COMMITTER_"),
)


def has_default_file_settings(git: Git) -> bool:
    """Return whether a new repository has only settings that are known not to affect its files or its index."""
    settings = (entry.replace("\n", "=") for entry in git.run("config", "--list", "--null").split("\0")[:-1])
    attributes = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git", "attributes")
    return (
        all(setting.startswith(_NEUTRAL_SETTINGS) for setting in settings)
        and all(name.startswith(_NEUTRAL_VARIABLES) for name in os.environ if name.startswith("GIT_"))
        and not attributes.exists()
    )


@contextmanager
def ignore_machine_configuration() -> Generator[list[tuple[str, str]]]:
    """Make the Git commands of this process ignore all system settings that do not concern access to remotes.

    Git LFS files are written as pointers even if the job installed the filters, so only `lfs: true` downloads them.
    Yield all system settings, which later steps still have.
    """
    settings = _read_system_settings()
    with NamedTemporaryFile("w", errors="surrogateescape", prefix="gitconfig-") as file:
        file.writelines(_format_setting(name, value) for name, value in settings if name.startswith(_ACCESS_SETTINGS))
        file.flush()
        os.environ.update(GIT_CONFIG_SYSTEM=file.name, GIT_ATTR_NOSYSTEM="1", GIT_LFS_SKIP_SMUDGE="1")
        yield settings


def _read_system_settings() -> list[tuple[str, str]]:
    try:
        entries = Git(Path("/")).run("config", "--system", "--includes", "--list", "--null").split("\0")[:-1]
    except (UserError, FileNotFoundError):  # the machine has no system configuration, or no git
        return []
    parts = (entry.partition("\n") for entry in entries)
    return [(name, value if has_value else "true") for name, has_value, value in parts]


def _format_setting(name: str, value: str) -> str:
    section, _, rest = name.partition(".")
    subsection, has_subsection, key = rest.rpartition(".")
    header = f"{section} {_quote(subsection)}" if has_subsection else section
    return f"[{header}]\n{key} = {_quote(value)}\n"


def _quote(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'
