"""Follows the README and Coterie's hints on Debian 13, with AppArmor, cgroup v2 and systemd: `make host-test`."""

import fcntl
import os
import re
import shutil
import signal
import sys
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from hosts.disk import ROOT, ensure_system, install_host_packages, install_working_tree, write_disk
from hosts.virtual_machine import CheckFailed, Guest, boot, create_key

CACHE: Final = ROOT / ".service-test/hosts"
RESTRICTED: Final = "aa-exec --profile like-ubuntu -- env"
"""Runs a command without user namespaces. The first program gets that profile even if it has its own."""
PROFILES: Final = "/sys/kernel/security/apparmor/profiles"
SUBMIT: Final = "coterie submit {} --watch; status=$?; coterie logs last; exit $status"
COMMIT: Final = (
    "git init -q -b main && git add . && git -c user.name=alice -c user.email=a@example.com commit -qm Start"
)


def find(pattern: str, text: str) -> str:
    """Return the first group of a pattern, or else its whole match. Raise CheckFailed if there is none."""
    if not (match := re.search(pattern, text, re.MULTILINE)):
        raise CheckFailed(f"{pattern!r} is missing")
    return match[bool(match.re.groups)]


def find_in_page(pattern: str, page: str = "README.md") -> str:
    return find(pattern, (ROOT / page).read_text(encoding="utf-8"))


def expect_no_warning(output: str) -> None:
    if "warning:" in output:
        raise CheckFailed("the command printed a warning")


def install_suggested_packages(guest: Guest, output: str) -> None:
    for command in re.findall(r"fix: (sudo apt install [\w -]+)", output):
        guest.run(command)


def check_workflow(guest: Guest, command: str, profile: str = "unconfined") -> None:
    """Check the output of ci.yml, and that nothing of it is left on the machine."""
    output = guest.run(f"cd app && {command}")
    for expected in ("Hello, world!", "HTTP/1.1 200 OK", "built with a network: 1", "cgroups=v2 network=pasta"):
        find(expected, output)
    find(f"profile={profile}", output)
    guest.run(f"! command -v hello && ! pgrep -a 'pasta|conmon' && sudo grep -x 'pasta (enforce)' {PROFILES}")


def check_first_start(guest: Guest) -> str:
    """Start a daemon, and follow the hints until jobs have all they need. Return the command for the user service."""
    guest.run("sudo apt-get update")
    output = guest.run(find_in_page(r"^(coterie up -d) "))
    find("warning: jobs have no private network", output)
    install_suggested_packages(guest, output)
    guest.run(find(r"to stop it: (.+);", output))
    install_suggested_packages(guest, guest.run(f"cd app && {COMMIT} && coterie run ci.yml --dry-run"))
    return find(r"to start it at boot: (.+)", output)


def check_user_service(guest: Guest, command: str) -> None:
    guest.run(find_in_page(r"^sudo loginctl .+", "docs/operation/service.md"))  # first, because each command logs out
    expect_no_warning(guest.run(command))
    check_workflow(guest, SUBMIT.format("ci.yml"))
    guest.run("coterie service uninstall --user")


def check_restricted_namespaces(guest: Guest) -> None:
    """Simulate Ubuntu, where a run gets the full sandbox after the command that it prints."""
    guest.run("echo 1 >/etc/apparmor_restrict_unprivileged_userns", "root")
    output = guest.run(f"cd app && {RESTRICTED} coterie run profile.yml")
    find("warning: jobs cannot install packages", output)
    guest.run(find(r"^fix: (sudo .+)", output))
    output = guest.run(f"cd app && {RESTRICTED} coterie run profile.yml")
    find("profile=coterie", output)
    expect_no_warning(output)
    check_profile(guest)


def check_system_service(guest: Guest) -> None:
    """The service loads the profile itself, as it does when the package installs it."""
    output = guest.run(find_in_page(r"`(sudo \S+ \S+ service install)`"))
    find("loaded /etc/apparmor.d/coterie, which lets the user coterie create sandboxes", output)
    guest.run(find(r"^ *(sudo usermod .+)", output))
    guest.run(find(r"^ *(sudo .+ --containers)", output))
    check_workflow(guest, SUBMIT.format("ci.yml"), profile="coterie")
    guest.run("sudo coterie config set isolation landlock")  # for the next boot


def check_machines_engine(guest: Guest) -> None:
    """Below `bwrap`, services run in the machine's engine, which has another runtime directory."""
    output = guest.run("cd app && " + SUBMIT.format("service.yml"))
    for expected in ("Isolation: landlock", "HTTP/1.1 200 OK", "profile=coterie"):
        find(expected, output)


def check_profile(guest: Guest) -> None:
    """Check that the profile is loaded, and that only alice's launcher leads into it."""
    launcher = "/usr/local/libexec/coterie/sandbox-1000"
    guest.run(f"grep -x 'coterie (unconfined)' {PROFILES}", "root")
    find("^coterie ", guest.run(f"{RESTRICTED} {launcher} unshare --user --map-root-user cat /proc/self/attr/current"))
    find("Permission denied", guest.run(f"{launcher} true", "bob", 126))
    find("Permission denied", guest.run(f"{RESTRICTED} unshare --user true", code=1))
    for interpreter in ("sh -c 'cat /proc/$$/attr/current'", "python3 -c 'print(*open(\"/proc/self/attr/current\"))'"):
        find("^unconfined$", guest.run(interpreter))


def main() -> None:
    if os.geteuid() != 0:
        sys.exit("this test needs root, to build the guest's disk")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    install_host_packages()
    CACHE.mkdir(parents=True, exist_ok=True)
    CACHE.chmod(0o700)  # the system has setuid programs
    with open(CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.rmtree(scratch := CACHE / "run", ignore_errors=True)
        scratch.mkdir()
        system, disk, key = ensure_system(CACHE), scratch / "disk.img", scratch / "key"
        install_working_tree(system)
        write_disk(system, disk, create_key(key))
        try:
            with boot(system / "vmlinuz", disk, key) as guest:
                user_service = check_first_start(guest)
                check_workflow(guest, "coterie run ci.yml")
                check_user_service(guest, user_service)
                check_restricted_namespaces(guest)
                check_system_service(guest)
            with boot(system / "vmlinuz", disk, key) as guest:
                check_profile(guest)
                check_machines_engine(guest)
        except CheckFailed as error:
            sys.exit(f"FAILED: {error}\nThe guest's disk and console log are in {scratch}")
        shutil.rmtree(scratch)
    print("passed")


if __name__ == "__main__":
    main()
