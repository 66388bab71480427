"""Emulates `sudo`, `apt-get` and `apt` in steps. GitHub's runners give steps root access, but this machine is shared.

If the job has a writable overlay mount of the host, the commands work as usual. An unprivileged job becomes root in a
user namespace. That namespace has users other than root only if the host user has subordinate IDs. Without an overlay,
`sudo` runs the command as the job's user, who owns all of the job's files, and `apt-get install` only checks that the
packages are installed.

This script is started by path and may use only the standard library.
"""

import ctypes
import grp
import os
import pwd
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from glob import glob
from typing import NoReturn

COMMANDS = ("sudo", "apt-get", "apt", "timedatectl")
_SUDO_VALUE_OPTIONS = frozenset("CDRTUghprtu")
_SUDO_LONG_OPTIONS = {"--user": "u", "--group": "g", "--chdir": "D", "--host": "h", "--prompt": "p"}
_SUDO_SHELL_OPTIONS = {"--login": "i", "--shell": "s"}
_APT_VALUE_OPTIONS = ("-o", "-c", "-t", "-a", "--option", "--config-file", "--target-release", "--host-architecture")
_APT_MAINTENANCE_COMMANDS = ("update", "upgrade", "dist-upgrade", "full-upgrade", "autoremove", "autoclean", "clean")
_APT_DEFAULT_OPTIONS = ("-o", "APT::Get::Assume-Yes=true", "-o", "APT::Sandbox::User=root")
"""Assume yes, as on GitHub, and download as root, because the namespace has no `_apt` user."""
_CLONE_NEWUSER = 0x10000000
_ROOT_NAMESPACE = "/dev/coterie-root"
"""The user namespace with subordinate IDs, if there is one: see `coterie.sandbox.processes.users`."""
OWNERSHIP_COMMANDS = ("chown", "chgrp", "install")
"""Commands that are wrapped under `sudo`. The job's user is root there, so its usual ID does not exist."""
OWNERSHIP_VARIABLE = "COTERIE_OWNERSHIP"
"""The variable in which the runner gives the job's UID, its GID and the directory of those wrappers."""
_OVERFLOW_ID = 65534
"""The ID of `nobody`, and the apparent owner of every file whose real owner is not mapped in the namespace."""
_HOSTED_USER = "runner"
"""As in `coterie.sandbox.processes.masking`, which this script cannot import."""
_COMMAND_CHARS_MAX = 4096
"""As in sudo, SUDO_COMMAND is truncated, because the kernel limits the size of a variable."""
_BIN_DIR = "/usr/bin"
_ZONE_FILE = "/etc/localtime"
_INIT_DIR = "/etc/init.d"
_SUPPORTED_LOCALES = "/usr/share/i18n/SUPPORTED"
_ENABLED_LOCALES = "/etc/locale.gen"
_APT_INDEX_TRIGGERS = ("/var/lib/man-db/auto-update", "/etc/apt/apt.conf.d/50appstream")
"""Files that make apt index man pages and AppStream data.

Jobs need neither, and the indexers print errors about host files that they do not own.
"""
REMEDY_VARIABLE = "COTERIE_OVERLAY_REMEDY"
"""The variable in which the runner explains how to get an overlay mount, if the level is already `bwrap`."""
_OVERLAY_REMEDY = os.environ.get(REMEDY_VARIABLE) or "use the isolation level `bwrap` (see `coterie doctor`)"
OVERLAY_HINT = f"run the job in a `container`, or {_OVERLAY_REMEDY}"
SUBUID_HINT = "run the job in a `container`, or give its user subordinate IDs (install newuidmap; see subuid(5))"
_DPKG_FORMAT = "${Package}\t${db:Status-Status}\t${Provides}\n"


def main() -> None:
    """Emulate the command that the first argument names."""
    sys.exit(_emulate(sys.argv[1], sys.argv[2:]))


def _emulate(name: str, arguments: list[str]) -> int:
    if name in OWNERSHIP_COMMANDS:
        user_id, group_id, wrappers = os.environ[OWNERSHIP_VARIABLE].split(":", 2)
        os.environ["PATH"] = ":".join(directory for directory in os.get_exec_path() if directory != wrappers)
        _exec([name, *translate_owners(name, arguments, user_id, group_id)])
    if name == "timedatectl":
        return _run_timedatectl([argument for argument in arguments if not argument.startswith("--no-")])
    return _run_sudo(arguments) if name == "sudo" else _run_apt(name, arguments)


def _run_timedatectl(arguments: list[str]) -> int:
    if arguments in ([], ["status"]):
        return _run(["date", "+Local time: %a %F %T %Z"])
    if len(arguments) != 2 or arguments[0] != "set-timezone":
        return report_error("timedatectl", "jobs can use only `status` and `set-timezone ZONE`")
    zone = arguments[1]
    source = f"/usr/share/zoneinfo/{zone}"
    if not os.path.isfile(source):
        return report_error("timedatectl", f"the time zone {zone} is not installed; check its name, or install tzdata")
    if REMEDY_VARIABLE in os.environ and may_change_machine():  # only a sandbox has a /etc of its own
        return _run(["ln", "-sf", source, _ZONE_FILE])
    with open(os.environ["GITHUB_ENV"], "a") as file:
        print(f"TZ={zone}", file=file)
    print(f"timedatectl: {zone} applies from the next step")
    return 0


def translate_owners(name: str, arguments: list[str], user_id: str, group_id: str) -> list[str]:
    """Return the arguments of an ownership command, with root in place of the job's user and group."""

    def translate(owner: str, is_group: bool) -> str:
        if not is_group and ":" in owner:
            user, _, group = owner.partition(":")
            return f"{translate(user, False)}:{translate(group, True)}"
        number = owner
        with suppress(KeyError):
            number = str(grp.getgrnam(owner).gr_gid if is_group else pwd.getpwnam(owner).pw_uid)
        return "root" if number == (group_id if is_group else user_id) else owner

    result = list(arguments)
    for index, argument in enumerate(arguments):
        if name != "install" and not argument.startswith("-"):
            result[index] = translate(argument, name == "chgrp")
            break
        if name == "install" and (option := re.fullmatch(r"(-[A-Za-z]*?[og]|--owner=?|--group=?)(.*)", argument)):
            is_group = option[1].endswith("g") or "group" in option[1]
            if option[2]:
                result[index] = option[1] + translate(option[2], is_group)
            elif index + 1 < len(arguments):
                result[index + 1] = translate(arguments[index + 1], is_group)
    return result


def _run_sudo(arguments: list[str]) -> int:
    options, command = parse_sudo_arguments(arguments)
    user = options.get("u", "root")
    is_root, is_own = user in ("root", "#0"), _is_own_account(user)
    assigned: dict[str, str] = {}
    while command and command[0].partition("=")[1] and command[0].partition("=")[0].isidentifier():
        name, _, value = command.pop(0).partition("=")
        assigned[name] = value
    os.environ.update(_describe_caller(command), **({"USER": "root", "LOGNAME": "root"} if is_root else {}))
    os.environ.update(assigned)
    if options.keys() & {"s", "i"}:
        # No profile is loaded, because it would remove the job's commands from PATH.
        shell = shutil.which("bash") or "/bin/sh"
        command = [shell, *(["-c", " ".join(map(_escape_word, command))] if command else [])]
    if not command:
        return 0
    if "D" in options:
        os.chdir(options["D"])
    if is_own and not is_root:
        _exec(command)
    if not is_root:
        if os.geteuid() != 0 and not _has_subordinate_ids():
            return report_error("sudo", f"jobs cannot run as user {user} on this machine; {SUBUID_HINT}")
        become_root()
        _switch_user(user)
        if "i" in options and "D" not in options and os.access(os.environ["HOME"], os.X_OK):
            os.chdir(os.environ["HOME"])
        _exec(command)
    if os.path.dirname(command[0]) == _INIT_DIR and REMEDY_VARIABLE in os.environ:
        command = ["service", os.path.basename(command[0]), *command[1:]]
    if command[0] in COMMANDS:
        return _emulate(command[0], command[1:])
    if not may_change_machine():
        code = _run(command)
        if code:  # the failure may be unrelated or expected, so this is not an annotation
            print(
                f"sudo {command[0]}: jobs do not have root privileges on this machine; {OVERLAY_HINT}", file=sys.stderr
            )
        return code
    if os.geteuid() != 0 and (ownership := os.environ.get(OWNERSHIP_VARIABLE)):
        os.environ["PATH"] = ":".join((ownership.split(":", 2)[2], *os.get_exec_path()))
    become_root()
    if os.path.basename(command[0]) == "locale-gen" and command[1:] and REMEDY_VARIABLE in os.environ:
        _enable_locales(command[1:])
    if command[0] == "cp" and command[-1] == _ZONE_FILE and REMEDY_VARIABLE in os.environ:
        command.insert(1, "--remove-destination")  # it links to a file of the machine's root
    return _exec(command)


def _describe_caller(command: list[str]) -> dict[str, str]:
    """Return the variables in which sudo tells a command who has run it."""
    return {
        "SUDO_USER": os.environ.get("USER") or _get_user_name() or _HOSTED_USER,
        "SUDO_UID": str(os.getuid()),
        "SUDO_GID": str(os.getgid()),
        "SUDO_COMMAND": " ".join(command)[:_COMMAND_CHARS_MAX],
    }


def _is_own_account(user: str) -> bool:
    """Return whether a user is the job's own. Under `sudo`, that user appears as root, and cannot be switched to."""
    own_ids = (str(os.geteuid()), *((os.environ.get("SUDO_UID"),) if os.geteuid() == 0 else ()))
    try:
        return str(pwd.getpwnam(user).pw_uid) in own_ids
    except KeyError:
        return user == _HOSTED_USER or user.removeprefix("#") in own_ids


def _enable_locales(names: list[str]) -> None:
    """List locales in the settings of `locale-gen`. Unlike Ubuntu's version, Debian's ignores its arguments."""
    try:
        with open(_SUPPORTED_LOCALES) as source, open(_ENABLED_LOCALES, "r+") as settings:
            supported, enabled = source.read(), settings.read().splitlines()
            entries = {entry for name in names for entry in find_locales(name, supported)}
            print("", *sorted(entries.difference(enabled)), sep="\n", file=settings)
    except OSError as error:
        print(f"::warning::locale-gen: cannot enable the locales ({error}); generate them on the machine", flush=True)


def find_locales(name: str, supported: str) -> list[str]:
    """Return the lines of `supported` that a locale or a language selects."""
    stem = re.sub(r"(?i)\.utf-?8$", "", name)
    exact = rf"{re.escape(name)} .*" if stem == name else rf"{re.escape(stem)}(?:\.UTF-8)? UTF-8"
    variants = rf"{re.escape(name)}[._@]\S* UTF-8"
    return re.findall(f"(?m)^{exact}$", supported) or re.findall(f"(?m)^{variants}$", supported)


def _escape_word(word: str) -> str:
    """Quote a word for the shell as sudo does, which leaves only `$` special."""
    return re.sub(r"[^\w$\n-]", r"\\\g<0>", word).replace("\n", "'\n'") or "''"


def parse_sudo_arguments(arguments: list[str]) -> tuple[dict[str, str], list[str]]:
    """Return sudo's options, keyed by their short names, and the command to run."""
    options: dict[str, str] = {}
    remaining = list(arguments)
    while remaining and remaining[0].startswith("-") and remaining[0] != "-":
        option = remaining.pop(0)
        if option == "--":
            break
        if option.startswith("--"):
            name, equals, value = option.partition("=")
            if name in _SUDO_LONG_OPTIONS:
                options[_SUDO_LONG_OPTIONS[name]] = value if equals or not remaining else remaining.pop(0)
            elif name in _SUDO_SHELL_OPTIONS:
                options[_SUDO_SHELL_OPTIONS[name]] = ""
            continue
        for value_start, letter in enumerate(option[1:], 2):
            options[letter] = ""
            if letter in _SUDO_VALUE_OPTIONS:
                options[letter] = option[value_start:] or (remaining.pop(0) if remaining else "")
                break
    return options, remaining


def _get_user_name() -> str:
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return ""


def _switch_user(user: str) -> None:
    try:
        entry = pwd.getpwuid(int(user[1:])) if user.startswith("#") else pwd.getpwnam(user)
    except KeyError:
        sys.exit(report_error("sudo", f"unknown user {user}"))
    try:
        os.initgroups(entry.pw_name, entry.pw_gid)
        os.setgid(entry.pw_gid)
        os.setuid(entry.pw_uid)
    except OSError:  # the namespace maps only root
        sys.exit(report_error("sudo", f"jobs cannot run as user {user} on this machine; {SUBUID_HINT}"))
    os.environ.pop("TMPDIR", None)  # it belongs to the job's user
    os.environ.update(HOME=entry.pw_dir, USER=entry.pw_name, LOGNAME=entry.pw_name)


def _run_apt(name: str, arguments: list[str]) -> int:
    if not (may_change_machine() and os.path.exists(f"{_BIN_DIR}/{name}")):
        return _emulate_apt(name, arguments)
    os.environ.setdefault("DEBIAN_FRONTEND", "noninteractive")
    command = [f"{_BIN_DIR}/{name}", *_APT_DEFAULT_OPTIONS, *arguments]
    if os.stat(command[0]).st_uid == os.geteuid() == 0:
        _exec(command)  # this is the real owner of the system files, not just root in a namespace
    for package in parse_replaced_packages(_capture_output(f"{_BIN_DIR}/apt-get", "--simulate", *arguments)):
        _take_ownership(_capture_output("dpkg-query", "--listfiles", package).splitlines())
    become_root()
    for file in _APT_INDEX_TRIGGERS:
        with suppress(OSError):
            os.unlink(file)
    code = _run(command)
    if (
        code and not _has_subordinate_ids() and _capture_output("dpkg", "--audit")
    ):  # some packages are only partially installed
        reason = "packages that create users, such as servers, cannot be installed on this machine"
        report_error(name, f"{reason}; run the server as one of the job's `services`, or {SUBUID_HINT}")
    return code


def _emulate_apt(name: str, arguments: list[str]) -> int:
    """Emulate apt without changing the machine. `install` succeeds if the packages are already installed."""
    operands = strip_apt_options(arguments)
    if not operands or operands[0] not in ("install", *_APT_MAINTENANCE_COMMANDS):
        _exec([f"{_BIN_DIR}/{name}", *arguments])
    if operands[0] != "install":
        print(f"{name} {operands[0]}: skipped, because jobs cannot change this machine's packages")
        return 0
    missing = find_missing_packages(operands[1:], list_installed_packages())
    if missing:
        packages = " ".join(missing)
        if not shutil.which("dpkg-query"):
            hint = "install the equivalent with its package manager, or use a Debian-based image (`coterie image set`)"
            return report_error(name, f"{packages} not found, and this system has no apt; {hint}", 100)
        reason = f"{packages} not installed, and jobs cannot install packages on this machine"
        return report_error(name, f"{reason}; run `sudo apt-get install {packages}` yourself, {OVERLAY_HINT}", 100)
    print(f"{name} install: already installed: {' '.join(operands[1:])}")
    return 0


def may_change_machine() -> bool:
    """Return whether system directories are writable. In a sandbox, this requires a per-job overlay mount."""
    try:
        with tempfile.TemporaryFile(dir="/usr"):
            return True
    except OSError:
        return False


def parse_replaced_packages(simulation: str) -> list[str]:
    """Return the packages that apt would replace or remove, according to the output of `--simulate`."""
    return re.findall(r"^(?:Inst|Remv) (\S+) \[", simulation, re.MULTILINE)


def _take_ownership(files: list[str]) -> None:
    """Replace files with copies that the job's user owns, because dpkg cannot replace another user's files."""
    user = os.geteuid()
    for path in files:
        is_link = os.path.islink(path)
        if (is_link or os.path.isfile(path)) and (os.lstat(path).st_uid != user or user == _OVERFLOW_ID):
            shutil.copy2(path, copy := f"{path}.of-the-job", follow_symlinks=False)
            os.replace(copy, path)


def _capture_output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def _has_subordinate_ids() -> bool:
    """Return whether the job can switch to other users."""
    return os.path.exists(_ROOT_NAMESPACE)


def become_root() -> None:
    """Become UID 0, which package managers check for, in a user namespace that may have no other users."""
    user, group = os.geteuid(), os.getegid()
    if user == 0:
        return
    libc = ctypes.CDLL(None, use_errno=True)
    if _has_subordinate_ids():
        with open(_ROOT_NAMESPACE) as namespace:
            if libc.setns(namespace.fileno(), _CLONE_NEWUSER) == 0:
                return
    if libc.unshare(_CLONE_NEWUSER) != 0:
        return  # the command will report the missing privileges
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)


def strip_apt_options(arguments: list[str]) -> list[str]:
    """Return the apt subcommand and package names, without options."""
    operands: list[str] = []
    remaining = iter(arguments)
    for argument in remaining:
        if argument in _APT_VALUE_OPTIONS:
            next(remaining, None)
        elif not argument.startswith("-"):
            operands.append(argument)
    return operands


def find_missing_packages(requested: list[str], installed: set[str]) -> list[str]:
    """Return the packages in `requested` (in apt syntax) that are not installed.

    Paths to package files always count as missing.
    """
    return [
        package for package in requested if package.partition("=")[0].partition(":")[0].split("/")[0] not in installed
    ]


def list_installed_packages() -> set[str]:
    """Return the names of the installed packages and of the virtual packages that they provide.

    Without dpkg, return the names of the programs on the PATH, because most are named after their packages.
    """
    try:
        listing = subprocess.run(("dpkg-query", "-W", "-f", _DPKG_FORMAT), capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return {os.path.basename(file) for path in os.get_exec_path() for file in glob(f"{path}/*")}
    names: set[str] = set()
    for line in listing.stdout.splitlines():
        package, status, provides = line.split("\t")
        if status == "installed":
            names |= {package, *(provided.split()[0] for provided in provides.split(",") if provided.strip())}
    return names


def report_error(name: str, reason: str, code: int = 1) -> int:
    """Print an error annotation and return `code`."""
    print(f"::error::{name}: {reason}", file=sys.stderr, flush=True)
    return code


def _run(command: list[str]) -> int:
    try:
        code = subprocess.run(command, check=False).returncode
    except OSError as error:
        print(f"sudo: {command[0]}: {error.strerror}", file=sys.stderr)
        return 127 if isinstance(error, FileNotFoundError) else 126
    return code if code >= 0 else 128 - code


def _exec(command: list[str]) -> NoReturn:
    """Replace this process with `command`."""
    try:
        os.execvp(command[0], command)
    except OSError as error:
        print(f"{command[0]}: {error.strerror}", file=sys.stderr)
        sys.exit(127)


if __name__ == "__main__":
    main()
