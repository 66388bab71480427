"""Tests the Debian package and the archive on a machine booted with systemd. Part of `make package-test`.

The machine runs in its own PID and mount namespaces, so nothing is left behind however the test ends.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tests" / "service"))

from image import CACHE, QUIET  # noqa: E402
from machine import CheckFailed, Machine, boot_machine  # noqa: E402

PACKAGES = "systemd,systemd-sysv,dbus,libpam-systemd,sudo,procps,iproute2,apparmor"
DATA = "/var/lib/coterie"
LIKE_UBUNTU = """\
set -e
cd /usr/sbin && dpkg-divert --quiet --rename $PWD/apparmor_parser
printf '#!/bin/sh\\napparmor_parser.distrib --skip-kernel-load "$@" && echo "$@" >/srv/loaded' >apparmor_parser
chmod 755 apparmor_parser
cp -r /proc/sys/kernel /srv/kernel 2>/dev/null || true  # some of its files cannot be read
echo 1 >/srv/kernel/apparmor_restrict_unprivileged_userns
mount --bind /srv/kernel /proc/sys/kernel
"""
"""Simulates Ubuntu's sysctl. A container cannot load a profile, so the parser only compiles it."""


def built_image() -> Path:
    """Return a Debian 13 image without Python, building it if it is not cached."""
    image, staging_dir = CACHE / "bare-trixie-apparmor", CACHE / f"bare-new-{os.getpid()}"
    if not image.exists():
        CACHE.mkdir(exist_ok=True)
        command = ["mmdebstrap", "--quiet", "--variant=minbase", f"--include={PACKAGES}", "trixie", staging_dir]
        subprocess.run(command, check=True)
        settings = staging_dir / "etc/systemd/system.conf.d/quiet.conf"
        settings.parent.mkdir()
        settings.write_text(f"[Manager]\nDefaultEnvironment={QUIET}\n", encoding="utf-8")
        staging_dir.rename(image)
    return image


def bring(one: Machine) -> None:
    """Copy the output of `make package` to /srv."""
    (package,) = (ROOT / "dist").glob("coterie_*.deb")
    (archive,) = (ROOT / "dist").glob("coterie-*-linux-*.tar.gz")
    (one.root / "srv/tree").mkdir()
    shutil.copy(Path(__file__).with_name("ci.yml"), one.root / "srv/tree")
    shutil.copy(package, one.root / "srv/coterie.deb")
    shutil.copy(archive, one.root / "srv/coterie.tar.gz")


def peer(one: Machine) -> str:
    """Return the ID of the peer that responds on the control socket."""
    match = re.search(r"12D3KooW\w+", one.run("coterie status", "root"))
    if match is None:
        raise CheckFailed("`coterie status` printed no peer ID")
    return match[0]


def same(what: str, one: object, other: object) -> None:
    """Raise CheckFailed if the two values differ."""
    if one != other:
        raise CheckFailed(f"{what}: changed from {one} to {other}")


def life_of_a_package(one: Machine) -> None:
    """Install, use, upgrade, remove, reinstall and purge the package, then restore a backup."""
    one.run("! command -v python3 && dpkg -i /srv/coterie.deb", "root")
    one.run("systemctl is-enabled coterie && ! systemctl is-active coterie", "root")
    one.run("coterie service install", "root")
    peer_id = peer(one)
    one.run("cd /srv/tree && coterie submit ci.yml --watch", "root")

    pid = one.run("systemctl show --property=MainPID coterie", "root")
    one.run("dpkg -i /srv/coterie.deb", "root")
    same("the peer after an upgrade", peer_id, peer(one))
    if one.run("systemctl show --property=MainPID coterie", "root") == pid:
        raise CheckFailed("the old version still runs")

    one.run("coterie backup /srv/backup.tar.gz", "root")
    one.run("dpkg --remove coterie", "root")
    one.run(f"test -e {DATA}/identity.key && ! pgrep -u coterie && ! command -v coterie", "root")
    one.run("dpkg -i /srv/coterie.deb", "root")
    same("the peer after a removal", peer_id, peer(one))

    one.run("dpkg --purge coterie", "root")
    one.run(f"! ls {DATA} /etc/coterie /etc/systemd/system/coterie.service && ! id coterie", "root")
    one.run("dpkg -i /srv/coterie.deb && coterie restore /srv/backup.tar.gz && coterie service install", "root")
    same("the peer after a restore", peer_id, peer(one))
    one.run("coterie list | grep success && coterie doctor", "root")


def service_from_a_home(one: Machine) -> None:
    """Unpack the archive in a user's home directory and install it as the system service."""
    one.run("useradd --create-home alice", "root")
    one.run("tar -xzf /srv/coterie.tar.gz && coterie-*/bin/coterie --version")
    one.run("/home/alice/coterie-*/bin/coterie service install", "root")
    one.run("rm -r coterie-*")
    peer(one)
    one.run("cd /srv/tree && coterie submit ci.yml --watch", "root")
    one.run("coterie service uninstall --purge && ! ls /opt/coterie", "root")


def package_on_ubuntu(one: Machine) -> None:
    """The package gives the service the AppArmor profile, and its removal takes the profile away."""
    one.run(LIKE_UBUNTU, "root")
    one.run("dpkg -i /srv/coterie.deb 2>&1 | grep 'loaded /etc/apparmor.d/coterie'", "root")
    one.run("grep -e --replace /srv/loaded && test -e /etc/apparmor.d/coterie", "root")
    one.run("runuser -u coterie -- /usr/local/libexec/coterie/sandbox-$(id -u coterie) true", "root")
    one.run("dpkg --purge coterie && test ! -e /etc/apparmor.d/coterie && test ! -e /usr/local/libexec/coterie", "root")


def main() -> None:
    """Run all checks and print the result on the last line."""
    image = built_image()
    with tempfile.TemporaryDirectory(prefix="run-", dir=CACHE) as directory:
        try:
            with boot_machine(image, Path(directory)) as host:
                bring(host)
                life_of_a_package(host)
                host.run("dpkg --purge coterie", "root")
                service_from_a_home(host)
                package_on_ubuntu(host)
        except CheckFailed as error:
            sys.exit(f"FAILED: {error}")
    print("Package and archive work as services.")


main()
