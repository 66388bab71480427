"""Removes single files and directories from a job's view, and selects those that the strict sandbox removes.

This module may only import the standard library; see supervisor.py.
"""

import os
import stat
from collections.abc import Callable, Iterable

from coterie.sandbox.processes.conda_records import is_conda_record, remove_logins
from coterie.sandbox.processes.overlayfs import create_empty_tree
from coterie.sandbox.processes.system_calls import attach_tree, clone_tree, detach_mount

PROGRAM_DIRS = ("/usr", "/etc", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/nix/store", "/gnu/store")
"""The system directories that the strict sandbox shows."""
_PACKAGE_STATE = (
    *(f"/var/lib/{name}" for name in ("dpkg", "apt", "ucf", "pam", "rpm", "dnf", "pacman", "alternatives")),
    *(f"/var/lib/{name}" for name in ("ca-certificates", "gems", "ghc", "texmf", "locales", "xkb", "sgml-base")),
    *(f"/var/cache/{name}" for name in ("apt", "debconf", "fontconfig")),
)
_VISIBLE = frozenset((*PROGRAM_DIRS, *_PACKAGE_STATE, "/dev", "/proc", "/sys", "/tmp", "/var/tmp"))
_FILTERED_DIRS = ("/", "/nix", "/gnu", "/var", "/var/lib", "/var/cache")
"""The directories of which only the `_VISIBLE` entries are shown. Installers expect the others to exist, if empty."""
_LOG_DIR = "/var/log"
"""Masked as a whole, because log rotation gives files new names during a job. Its subdirectories are recreated."""
_GENERATED_FILES = ("shadow", "gshadow")
"""The files of a skeleton that are not copies of the machine's."""
_CONFIG_DIRS = ("/etc", "/usr/etc", "/usr/local/etc", "/var/cache/debconf")
"""The visible directories in which only file permissions protect keys and passwords."""
_ALWAYS_MASKED = (
    *("/etc/coterie", "/usr/local/src", "/sys/firmware", "/sys/fs/bpf", "/sys/fs/pstore"),
    *("/sys/kernel/debug", "/sys/kernel/tracing"),
)
HOSTED_USER = b"runner"
_PASSWD_FILE = "/etc/passwd"
_GROUP_FILE = "/etc/group"
_ZONE_FILE = "/etc/localtime"
_ZONE_NAME_FILE = "/etc/timezone"
_UTC_FILE = "/usr/share/zoneinfo/Etc/UTC"
_STAGING_DIR = "/dev/.masks"
"""Where the replacements for files are mounted during the set-up. The kernel clones only mounts that are attached."""


def list_private_paths(skeleton_dir: str = "") -> list[str]:
    """Return everything except the system directories, and the settings in those that not every user can read.

    That includes the settings that were deleted or made private after they had been copied to `skeleton_dir`.
    """
    paths = [os.path.realpath(path) for path in _ALWAYS_MASKED if os.path.exists(path)]
    for directory in _FILTERED_DIRS:
        if os.path.isdir(directory) and not os.access(directory, os.R_OK):
            paths.append(directory)
        paths += (
            entry.path
            for entry in _scan(directory)
            if not entry.is_symlink() and entry.path not in _VISIBLE and entry.path not in _FILTERED_DIRS
        )
    return [*paths, *list_private_settings(_CONFIG_DIRS), *(_list_private_copies(skeleton_dir) if skeleton_dir else ())]


def list_private_settings(directories: Iterable[str]) -> list[str]:
    """Return the files and subdirectories that this user can read, but not every user."""
    paths: list[str] = []
    pending = list(directories)
    while pending:
        for entry in _scan(pending.pop()):
            try:
                mode = entry.stat(follow_symlinks=False).st_mode
            except (FileNotFoundError, PermissionError):
                continue  # the job cannot open it either
            public = stat.S_IROTH | stat.S_IXOTH if stat.S_ISDIR(mode) else stat.S_IROTH
            if mode & public != public:
                if os.access(entry.path, os.X_OK if stat.S_ISDIR(mode) else os.R_OK):
                    paths.append(entry.path)
            elif stat.S_ISDIR(mode):
                pending.append(entry.path)
    return paths


def _list_private_copies(skeleton_dir: str) -> list[str]:
    paths: list[str] = []
    pending = [skeleton_dir + directory for directory in _CONFIG_DIRS]
    while pending:
        for entry in _scan(pending.pop()):
            if entry.is_dir(follow_symlinks=False):
                pending.append(entry.path)
            elif entry.name not in _GENERATED_FILES and not _is_public(path := entry.path[len(skeleton_dir) :]):
                paths.append(path)
    return paths


def _is_public(file: str) -> bool:
    try:
        return bool(os.stat(file).st_mode & stat.S_IROTH)
    except OSError:
        return False


def _scan(directory: str) -> list[os.DirEntry[str]]:
    try:
        return list(os.scandir(directory))
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return []


class Masks:
    """Replaces directories by empty, writable ones, and deletes or empties files. The host's are never modified.

    Conda's records are redacted instead, /etc/passwd gets the line `account`, and /etc/group GitHub's groups. The
    replacements are in `scratch_dir`. Create this object while that is still writable.
    """

    def __init__(self, paths: list[str], scratch_dir: str, account: str) -> None:
        self._files: dict[str, Callable[[bytes], bytes] | None] = {
            path: remove_logins if is_conda_record(path) else None
            for path in paths
            if not os.path.isdir(path) or _is_hidden_subdirectory(path)
        }
        """Each file, with the function that rewrites it unless it is to be hidden.

        Hidden subdirectories are covered with the files, after the shown directories that contain them are mounted.
        """
        if account:
            self._files[os.path.realpath(_PASSWD_FILE)] = lambda content: set_account(content, os.fsencode(account))
            self._files[os.path.realpath(_GROUP_FILE)] = lambda content: add_hosted_groups(
                content, os.fsencode(account)
            )
        if _read_file(_ZONE_FILE) not in (None, utc := _read_file(_UTC_FILE)):
            self._files[_ZONE_FILE] = lambda _: utc or b""  # an empty file also means UTC
            self._files[_ZONE_NAME_FILE] = lambda _: b"Etc/UTC\n"
        self._scratch = create_empty_tree(scratch_dir)
        self._directories = {
            path: create_empty_tree(f"{scratch_dir}/{number}")
            for number, path in enumerate(sorted(set(paths) - set(self._files)))
        }
        for entry in _scan(_LOG_DIR) if _LOG_DIR in self._directories else ():
            if entry.is_dir(follow_symlinks=False):
                os.mkdir(entry.name, dir_fd=self._directories[_LOG_DIR])

    def delete_from_overlay(self, overlay: int, directory: str) -> None:
        """Delete or rewrite the files in the overlay for `directory`. Unlike a mount point, these can be replaced."""
        for path, rewrite in self._files.items():
            if path.startswith(f"{directory}/"):
                name, content = path[len(directory) + 1 :], _read_file(path) if rewrite else None
                try:
                    os.unlink(name, dir_fd=overlay)
                    if rewrite and content is not None:
                        _create_file(name, rewrite(content), overlay)
                except OSError:
                    continue  # `cover_files` masks it

    def cover_directories(self) -> None:
        for path, tree in self._directories.items():
            if os.path.isdir(path):
                attach_tree(tree, path)
            os.close(tree)

    def cover_files(self) -> None:
        """Mount a replacement on each file that is still exposed. Call this while the job's /dev is writable."""
        os.mkdir(_STAGING_DIR)
        attach_tree(self._scratch, _STAGING_DIR)
        os.close(self._scratch)
        for number, path in enumerate(filter(os.path.exists, self._files)):
            content, rewrite = b"", self._files[path]
            if rewrite and (current := _read_file(path)) is not None and (content := rewrite(current)) == current:
                continue  # already rewritten in an overlay
            replacement = f"{_STAGING_DIR}/file-{number}"
            if os.path.isdir(path):
                os.mkdir(replacement)
            else:
                _create_file(replacement, content)
            attach_tree(tree := clone_tree(replacement), path)
            os.close(tree)
        detach_mount(_STAGING_DIR)
        os.rmdir(_STAGING_DIR)


def _is_hidden_subdirectory(path: str) -> bool:
    parent, name = os.path.split(path)
    return name.startswith(".") and parent not in _FILTERED_DIRS


def set_account(passwd: bytes, account: bytes) -> bytes:
    """Replace a user's line in a password database. Add it if the user comes from a directory service.

    `runner`, the user of GitHub's runners, becomes a second name for that user.
    """
    name, _, details = account.partition(b":")
    alias = b"%b:%b" % (HOSTED_USER, details)
    others = (line for line in passwd.splitlines() if not line.startswith(HOSTED_USER + b":"))
    lines = [account if line.startswith(name + b":") else line for line in others]
    return b"\n".join([*lines, *(line for line in dict.fromkeys((account, alias)) if line not in lines), b""])


def add_hosted_groups(groups: bytes, account: bytes) -> bytes:
    """Add the groups that workflows expect, unless they exist, as other names for the primary group of `account`."""
    name, _, _, group_id, *_ = account.split(b":")
    lines, members = groups.splitlines(), b",".join(dict.fromkeys((name, HOSTED_USER)))
    existing = {line.partition(b":")[0] for line in lines}
    missing = (group for group in (b"docker", HOSTED_USER) if group not in existing)
    return b"\n".join([*lines, *(b"%b:x:%b:%b" % (group, group_id, members) for group in missing), b""])


def _read_file(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None


def _create_file(path: str, content: bytes, directory: int | None = None) -> None:
    with open(
        os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o644, dir_fd=directory), "wb"
    ) as file:
        file.write(content)
