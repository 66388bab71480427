"""`sudo`, `apt-get` and `apt` in steps: on GitHub's machines each step may be root, this machine belongs to its users.

Where the job has a layer of its own over the machine, they do what they say; the job of an ordinary user is root there
in a namespace, which has other users if that user has subordinate ids. Elsewhere `sudo` runs the command as the user
that the job has, since all that the job has is its own; and `apt-get install` says whether the packages are there.

It is started by its path, with the standard library alone.
"""

import ctypes
import os
import pwd
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from typing import NoReturn

COMMANDS = ("sudo", "apt-get", "apt")
_WITH_VALUE = frozenset("CDRTUghprtu")
_VALUES = {"--user": "u", "--group": "g", "--chdir": "D", "--host": "h", "--prompt": "p"}
_APT_WITH_VALUE = ("-o", "-c", "-t", "-a", "--option", "--config-file", "--target-release", "--host-architecture")
_APT_CHANGES = ("update", "upgrade", "dist-upgrade", "full-upgrade", "autoremove", "autoclean", "clean")
_AS_GITHUB = ("-o", "APT::Get::Assume-Yes=true", "-o", "APT::Sandbox::User=root")
"""A namespace has no user `_apt` that could fetch the packages."""
_CLONE_NEWUSER = 0x10000000
_ROOT = "/dev/coterie-root"
"""The namespace that has other users, where there is one: see `coterie.sandbox.processes.users`."""
_AS_ONESELF = ("chown", "chgrp")
"""Programs that name users which the namespace of root does not have."""
_PROGRAMS = "/usr/bin"
_NOT_FOR_JOBS = ("/var/lib/man-db/auto-update", "/etc/apt/apt.conf.d/50appstream")
"""Files by which apt indexes manuals, and what software centres show. Nobody looks at either in a job, and the programs
for it print errors where files of the machine are not theirs."""
_WITH_LAYER = "give the job a `container`, or the isolation level `bwrap` (see `coterie doctor`)"
_WITH_USERS = "give the job a `container`, or its user subordinate ids: `apt install uidmap`, and see subuid(5)"
_LISTING = "${Package}\t${db:Status-Status}\t${Provides}\n"


def main() -> None:
    """Acts as the command that the first argument names."""
    name, arguments = sys.argv[1], sys.argv[2:]
    sys.exit(_sudo(arguments) if name == "sudo" else _apt(name, arguments))


def _sudo(arguments: list[str]) -> int:
    options, command = sudo_parts(arguments)
    while command and command[0].partition("=")[1] and command[0].partition("=")[0].isidentifier():
        name, _, value = command.pop(0).partition("=")
        os.environ[name] = value
    if options.keys() & {"s", "i"}:
        command = ["/bin/sh", *(["-c", " ".join(command)] if command else [])]
    if not command:
        return 0
    if "D" in options:
        os.chdir(options["D"])
    user = options.get("u", "root")
    if user not in ("root", "#0", str(os.geteuid()), _own_name()):
        if os.geteuid() != 0 and not _has_users():
            return _refuse("sudo", f"a job cannot be the user {user} here; {_WITH_USERS}")
        _become_root()
        _become(user)
        _replace(command)
    if command[0] in COMMANDS:
        return _apt(command[0], command[1:])
    if not may_change_machine():
        code = _run(command)
        if code:  # perhaps for this reason, and perhaps the script expects it: it is no annotation
            print(f"sudo {command[0]}: jobs are not root here; {_WITH_LAYER}", file=sys.stderr)
        return code
    if command[0] in _AS_ONESELF and subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode == 0:
        return 0
    _become_root()
    return _replace(command)


def sudo_parts(arguments: list[str]) -> tuple[dict[str, str], list[str]]:
    """The options of sudo by their letters, and what it is to run."""
    options: dict[str, str] = {}
    rest = list(arguments)
    while rest and rest[0].startswith("-") and rest[0] != "-":
        option = rest.pop(0)
        if option == "--":
            break
        if option.startswith("--"):
            name, equals, value = option.partition("=")
            if name in _VALUES:
                options[_VALUES[name]] = value if equals or not rest else rest.pop(0)
            continue
        for place, letter in enumerate(option[1:], 2):
            options[letter] = ""
            if letter in _WITH_VALUE:
                options[letter] = option[place:] or (rest.pop(0) if rest else "")
                break
    return options, rest


def _own_name() -> str:
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return ""


def _become(user: str) -> None:
    try:
        entry = pwd.getpwuid(int(user[1:])) if user.startswith("#") else pwd.getpwnam(user)
    except KeyError:
        sys.exit(_refuse("sudo", f"there is no user {user}"))
    try:
        os.initgroups(entry.pw_name, entry.pw_gid)
        os.setgid(entry.pw_gid)
        os.setuid(entry.pw_uid)
    except OSError:  # root of a namespace that has no other user
        sys.exit(_refuse("sudo", f"a job cannot be the user {user} here; {_WITH_USERS}"))
    os.environ.update(HOME=entry.pw_dir, USER=entry.pw_name, LOGNAME=entry.pw_name)


def _apt(name: str, arguments: list[str]) -> int:
    if not may_change_machine():
        return _tell_what_is_here(name, arguments)
    os.environ.setdefault("DEBIAN_FRONTEND", "noninteractive")
    command = [f"{_PROGRAMS}/{name}", *_AS_GITHUB, *arguments]
    if os.stat(command[0]).st_uid == os.geteuid():
        _replace(command)  # this is the root whose files they are, and not only called so
    for package in upgraded(_told(f"{_PROGRAMS}/apt-get", "--simulate", *arguments)):
        _take_over(_told("dpkg-query", "--listfiles", package).splitlines())
    _become_root()
    for file in _NOT_FOR_JOBS:
        with suppress(OSError):
            os.unlink(file)
    code = _run(command)
    if code and not _has_users() and _told("dpkg", "--audit"):  # it has packages that are not installed to their end
        why = "packages that make users of their own, as servers do, cannot be installed here"
        _refuse(name, f"{why}; have the server as one of the job's `services`, or {_WITH_USERS}")
    return code


def _tell_what_is_here(name: str, arguments: list[str]) -> int:
    """Succeeds if the machine has the packages that are to be installed."""
    words = apt_words(arguments)
    if not words or words[0] not in ("install", *_APT_CHANGES):
        _replace([f"{_PROGRAMS}/{name}", *arguments])
    if words[0] != "install":
        print(f"{name} {words[0]}: left out, since jobs do not change the packages of this machine")
        return 0
    lacking = lacking_packages(words[1:], _installed())
    if lacking:
        packages = " ".join(lacking)
        why = f"this machine lacks {packages}, and jobs cannot install packages here"
        return _refuse(name, f"{why}; run `sudo apt-get install {packages}` yourself, {_WITH_LAYER}", 100)
    print(f"{name} install: this machine has {' '.join(words[1:])}")
    return 0


def may_change_machine() -> bool:
    """Tells whether the machine can be written here: behind walls only in a layer of the job's own."""
    try:
        with tempfile.TemporaryFile(dir="/usr"):
            return True
    except OSError:
        return False


def upgraded(simulation: str) -> list[str]:
    """The packages that apt would replace or remove, by what it says without doing it."""
    return re.findall(r"^(?:Inst|Remv) (\S+) \[", simulation, re.MULTILINE)


def _take_over(files: list[str]) -> None:
    """Makes copies of files that belong to the job's user: dpkg cannot replace those of another one."""
    for path in files:
        is_link = os.path.islink(path)
        if (is_link or os.path.isfile(path)) and os.lstat(path).st_uid != os.geteuid():
            shutil.copy2(path, copy := f"{path}.of-the-job", follow_symlinks=False)
            os.replace(copy, path)


def _told(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def _has_users() -> bool:
    """Can a job be other users than its own?"""
    return os.path.exists(_ROOT)


def _become_root() -> None:
    """Takes the name of root, for which package managers look, in a namespace that may have no other user."""
    user, group = os.geteuid(), os.getegid()
    if user == 0:
        return
    libc = ctypes.CDLL(None, use_errno=True)
    if _has_users():
        with open(_ROOT) as namespace:
            if libc.setns(namespace.fileno(), _CLONE_NEWUSER) == 0:
                return
    if libc.unshare(_CLONE_NEWUSER) != 0:
        return  # the command itself says what it lacks
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)


def apt_words(arguments: list[str]) -> list[str]:
    """The command of apt and the packages, without options."""
    words: list[str] = []
    rest = iter(arguments)
    for each in rest:
        if each in _APT_WITH_VALUE:
            next(rest, None)
        elif not each.startswith("-"):
            words.append(each)
    return words


def lacking_packages(wanted: list[str], installed: set[str]) -> list[str]:
    """The wanted packages, as apt takes them, that are not installed; files always count as lacking."""
    return [each for each in wanted if each.partition("=")[0].partition(":")[0].split("/")[0] not in installed]


def _installed() -> set[str]:
    """The packages of this machine, and the names that they provide."""
    try:
        listing = subprocess.run(("dpkg-query", "-W", "-f", _LISTING), capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return set()
    found: set[str] = set()
    for line in listing.stdout.splitlines():
        package, status, provides = line.split("\t")
        if status == "installed":
            found |= {package, *(each.split()[0] for each in provides.split(",") if each.strip())}
    return found


def _refuse(name: str, why: str, code: int = 1) -> int:
    """Prints a line that becomes an annotation of the run."""
    print(f"::error::{name}: {why}", file=sys.stderr, flush=True)
    return code


def _run(command: list[str]) -> int:
    try:
        ended = subprocess.run(command, check=False).returncode
    except OSError as error:
        print(f"sudo: {command[0]}: {error.strerror}", file=sys.stderr)
        return 127 if isinstance(error, FileNotFoundError) else 126
    return ended if ended >= 0 else 128 - ended


def _replace(command: list[str]) -> NoReturn:
    """Becomes another program."""
    try:
        os.execvp(command[0], command)
    except OSError as error:
        print(f"{command[0]}: {error.strerror}", file=sys.stderr)
        sys.exit(127)


if __name__ == "__main__":
    main()
