"""Tests the commands that hints give for installing packages."""

import re
from pathlib import Path

import pytest

import coterie
import coterie_protocols
from coterie.system.packages import format_package_command, format_package_suggestion


@pytest.mark.parametrize(
    ("release", "expected"),
    [
        ({"ID": "ubuntu", "ID_LIKE": "debian"}, "apt install podman uidmap"),
        ({"ID": "rocky", "ID_LIKE": "rhel centos fedora"}, "dnf install podman shadow-utils"),
        ({"ID": "opensuse-tumbleweed", "ID_LIKE": "opensuse suse"}, "zypper install podman shadow"),
        ({"ID": "arch"}, "pacman -S podman shadow"),
        ({"ID": "linux"}, "install the packages podman uidmap"),
    ],
)
def test_the_command_suits_the_distribution(
    monkeypatch: pytest.MonkeyPatch, release: dict[str, str], expected: str
) -> None:
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: release)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.delenv("SUDO_USER", raising=False)
    assert format_package_command("podman", "uidmap") == expected


@pytest.mark.parametrize(
    ("family", "expected"),
    [
        ("debian", "sudo apt install jq"),
        ("fedora", "sudo dnf install jq (the name may differ here)"),
        ("nixos", "add to environment.systemPackages: jq (the name may differ here)"),
    ],
)
def test_an_ordinary_user_can_paste_the_command(monkeypatch: pytest.MonkeyPatch, family: str, expected: str) -> None:
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": family})
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert format_package_suggestion("jq") == expected
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setenv("SUDO_USER", "ada")
    assert format_package_suggestion("jq") == expected


def test_no_other_module_assumes_apt() -> None:
    """Hints about the commands of a step say `apt-get`."""
    files = (path for package in (coterie, coterie_protocols) for path in Path(package.__path__[0]).rglob("*.py"))
    assert [path.name for path in files if re.search(r"\bapt install\b", path.read_text())] == ["packages.py"]
