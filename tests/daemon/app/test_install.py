"""Tests service installation against a fake systemd. `make service-test` uses a real one."""

import os
import subprocess
from dataclasses import replace
from importlib.metadata import distribution
from pathlib import Path

import pytest

from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import IDENTITY_FILE, init_coterie
from coterie.app.install import install, program
from coterie.app.install import paths as place_module
from coterie.app.install.install import InstallOptions, uninstall
from coterie.app.install.paths import ACCOUNT, ServicePaths, get_user_service_paths
from coterie.app.install.systemd import describe_service, list_next_steps
from coterie.app.install.unit_files import PACKAGED_UNITS_DIR
from coterie.node.network.identity_file import load_identity
from coterie.settings.settings import load_settings
from coterie_protocols.clock.genesis_and_join import LongToken, issue_certificate, token_to_text
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import SigningKey


class FakeSystemd:
    """A fake systemd that records calls and reports the service as active once it has been started."""

    calls: list[str]

    def __init__(self, user: bool) -> None:
        assert user

    def is_running(self) -> bool:
        return True

    def call(self, *arguments: str) -> str:
        self.calls.append(" ".join(arguments))
        return ""

    def get_properties(self, *names: str) -> dict[str, str]:
        running = "start" in self.calls
        properties = {"ActiveState": "active" if running else "inactive", "MainPID": "1" if running else "0"}
        return {name: properties.get(name, "") for name in names}

    def is_active(self) -> bool:
        return "start" in self.calls

    def start(self, restart: bool) -> None:
        self.calls.append("restart" if restart else "start")


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replace systemd with a fake and return its recorded calls."""
    for name in ("install", "systemd"):
        monkeypatch.setattr(f"coterie.app.install.{name}.Systemd", FakeSystemd)
    monkeypatch.setattr(FakeSystemd, "calls", [], raising=False)
    monkeypatch.setattr(install, "_get_start_time", lambda _: float("inf"))
    return FakeSystemd.calls


@pytest.fixture
def paths(tmp_path: Path) -> ServicePaths:
    """The paths of a per-user service."""
    return ServicePaths(tmp_path / "units", tmp_path / "config" / "coterie.yaml", tmp_path / "data", None)


@pytest.mark.slow
def test_install_creates_a_coterie_and_starts_the_service(paths: ServicePaths, calls: list[str]) -> None:
    messages: list[str] = []
    assert install.install(paths, InstallOptions(name="office"), messages.append)
    assert "created coterie office" in messages
    assert calls == ["daemon-reload", "enable --quiet coterie.service", "start"]
    assert f"ExecStart={program.find_current_program()} up" in paths.unit.read_text(encoding="utf-8").splitlines()
    assert load_settings(paths.settings).isolation == "walled"
    assert describe_service(paths)["state"] == "active"


@pytest.mark.slow
def test_install_is_idempotent(paths: ServicePaths, calls: list[str]) -> None:
    install.install(paths, InstallOptions(), lambda _: None)
    messages: list[str] = []
    install.install(paths, InstallOptions(), messages.append)
    assert messages == ["already running: "]
    assert calls.count("restart") == 0


@pytest.mark.slow
def test_a_daemon_older_than_its_files_is_restarted(
    paths: ServicePaths, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    install.install(paths, InstallOptions(), lambda _: None)
    monkeypatch.setattr(install, "_get_start_time", lambda _: 0.0)
    install.install(paths, InstallOptions(), lambda _: None)
    assert calls[-1] == "restart"


def test_reports_a_manually_started_daemon(paths: ServicePaths, calls: list[str]) -> None:
    init_coterie(paths.data_dir, "home")
    with instance_lock(paths.data_dir), pytest.raises(UserError, match=r"another daemon is using .* \(pid \d+\)"):
        install.install(paths, InstallOptions(), lambda _: None)
    assert not paths.unit.exists()


def test_the_service_replaces_a_daemon_that_was_started_by_hand(paths: ServicePaths, calls: list[str]) -> None:
    def stop_daemon() -> str:
        calls.append("stop the daemon")
        return "stopped"

    init_coterie(paths.data_dir, "home")
    with instance_lock(paths.data_dir):
        install.install(paths, InstallOptions(stop_daemon=stop_daemon), lambda _: None)
    assert calls[-3:] == ["enable --quiet coterie.service", "stop the daemon", "start"]


def test_package_install_does_not_create_a_coterie(paths: ServicePaths, calls: list[str]) -> None:
    assert not install.install(paths, InstallOptions(later=True), lambda _: None)
    assert "start" not in calls
    assert "--join TOKEN" in list_next_steps(paths, None)[1][0]


def test_keeps_a_backup_of_a_handwritten_unit(paths: ServicePaths, calls: list[str]) -> None:
    paths.units.mkdir()
    paths.unit.write_text("[Service]\nExecStart=/mine\n", encoding="utf-8")
    install.install(paths, InstallOptions(later=True), lambda _: None)
    assert (paths.units / "coterie.service.old").read_text(encoding="utf-8") == "[Service]\nExecStart=/mine\n"


def test_keeps_existing_settings(paths: ServicePaths, calls: list[str]) -> None:
    paths.settings.parent.mkdir()
    paths.settings.write_text("slots: 3\n", encoding="utf-8")
    install.install(paths, InstallOptions(later=True), lambda _: None)
    assert paths.settings.read_text(encoding="utf-8") == "slots: 3\n"


def test_custom_data_dir_is_used_or_rejected(
    paths: ServicePaths, calls: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = tmp_path / "coterie" / "coterie.yaml"
    settings.parent.mkdir()
    settings.write_text("data_dir: /srv/coterie\n", encoding="utf-8")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert get_user_service_paths().data_dir == Path("/srv/coterie")
    with pytest.raises(UserError, match="the service can only write to"):
        install.install(replace(paths, settings=settings), InstallOptions(), lambda _: None)


@pytest.mark.slow
def test_uninstall_keeps_data_unless_purging(paths: ServicePaths, calls: list[str]) -> None:
    install.install(paths, InstallOptions(), lambda _: None)
    uninstall(paths, purge=False, report=lambda _: None)
    assert not paths.unit.exists()
    assert paths.data_dir.exists()
    with pytest.raises(NotFound, match="the service is not installed"):
        uninstall(paths, purge=False, report=lambda _: None)
    uninstall(paths, purge=True, report=lambda _: None)
    assert not paths.data_dir.exists()


def make_token(data_dir: Path, name: str) -> str:
    """Create a coterie and return an invitation token for it."""
    membership, invite = init_coterie(data_dir, name), SigningKey(bytes(32))
    certificate = issue_certificate(
        load_identity(data_dir / IDENTITY_FILE),
        coterie=membership.coterie,
        invite=invite.peer_id,
        roles=("work",),
        labels=(),
        expires_ms=2**52,
        uses=1,
    )
    return token_to_text(LongToken(membership.events, certificate, invite.seed, ("/ip4/127.0.0.1/tcp/4001",)))


@pytest.mark.slow
def test_install_joins_with_a_token_and_rejects_another_coterie(
    paths: ServicePaths, calls: list[str], tmp_path: Path
) -> None:
    messages: list[str] = []
    token = make_token(tmp_path / "founder", "office")
    install.install(paths, InstallOptions(token), messages.append)
    assert "accepted the invitation to coterie office" in messages
    install.install(paths, InstallOptions(token), messages.append)
    assert messages[-1] == "already running: "
    with pytest.raises(UserError, match="this machine belongs to office"):
        install.install(paths, InstallOptions(make_token(tmp_path / "other", "lab")), messages.append)


def test_system_settings_grant_access_to_the_service_group(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    system_paths = ServicePaths(tmp_path, tmp_path / "coterie.yaml", tmp_path, ACCOUNT)
    install._write_settings(system_paths, lambda _: None)
    settings = load_settings(system_paths.settings)
    assert (settings.isolation, settings.socket_group) == ("walled", ACCOUNT)


@pytest.mark.slow
def test_copied_program_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(program, "_HIDDEN_DIRS", ())
    monkeypatch.setattr(
        program, "_list_required_distributions", lambda: [distribution("coterie"), distribution("click")]
    )
    home, link = tmp_path / "opt", tmp_path / "bin" / "coterie"
    assert program.copy_program(home)
    assert program.link_program(home / "bin" / "coterie", link)
    result = subprocess.run([link, "--version"], capture_output=True, text=True, check=True, cwd="/")
    assert result.stdout == f"coterie {distribution('coterie').version}\n"
    assert list(home.glob(f"lib/*/site-packages/{PACKAGED_UNITS_DIR}/user/coterie.service"))
    assert not program.copy_program(home)
    assert not program.link_program(home / "bin" / "coterie", link)
    assert program.remove_program(home, link)
    assert not home.exists()
    assert not link.is_symlink()


def test_archive_with_bundled_python_is_copied_entirely(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive, home = tmp_path / "coterie-1", tmp_path / "opt"
    for name in ("bin/coterie", "python/bin/python3.11"):
        (archive / name).parent.mkdir(parents=True)
        (archive / name).write_text(name)
    monkeypatch.setattr(program.sys, "base_prefix", str(archive / "python"))
    assert program.copy_program(home)
    assert (home / "python/bin/python3.11").read_text() == "python/bin/python3.11"
    assert not program.copy_program(home)


def test_copy_contains_only_runtime_dependencies() -> None:
    names = {package.name for package in program._list_required_distributions()}
    assert {"coterie", "trio", "libp2p", "pydantic_core"} <= names
    assert not names & {"pytest", "mypy", "ruff"}


def test_link_to_an_older_program_is_updated(tmp_path: Path) -> None:
    link = tmp_path / "coterie"
    link.symlink_to("/opt/older/bin/coterie")
    assert program.link_program(Path("/opt/new/bin/coterie"), link)
    assert link.readlink() == Path("/opt/new/bin/coterie")


def test_stale_link_does_not_shadow_the_packaged_program(tmp_path: Path) -> None:
    link, packages, real = tmp_path / "local", tmp_path / "usr", tmp_path / "lib"
    real.touch()
    packages.symlink_to(real)
    assert not program.link_program(real, link, [packages])
    link.symlink_to("/opt/older/bin/coterie")
    assert program.link_program(real, link, [packages])
    assert not link.is_symlink()


def test_allocates_unused_subordinate_ids(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "subuid").write_text("alice:100000:65536\nbob:165536:65536\n", encoding="utf-8")
    commands: list[list[str]] = []
    monkeypatch.setattr(place_module, "SUBORDINATE_FILES", (tmp_path / "subuid", tmp_path / "subgid"))
    monkeypatch.setattr(place_module, "_run", commands.append)
    assert place_module.allocate_subordinate_ids()
    assert commands == [["usermod", *("--add-subuids", "231072-296607", "--add-subgids", "231072-296607"), ACCOUNT]]
    (tmp_path / "subuid").write_text(f"{ACCOUNT}:100000:65536\n", encoding="utf-8")
    assert not place_module.allocate_subordinate_ids()


@pytest.mark.system
def test_a_copy_of_the_archive_has_no_selinux_labels(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only root may set a label. Other users check another extended attribute, which is copied in the same way."""
    name, label = "user.label" if os.geteuid() else "security.selinux", b"unconfined_u:object_r:user_home_t:s0\0"
    (command := tmp_path / "archive/bin/coterie").parent.mkdir(parents=True)
    command.touch(0o700)
    for path in (command, *command.parents[:2]):
        os.setxattr(path, name, label)
    monkeypatch.setattr(program, "_find_bundle_dir", lambda: tmp_path / "archive")
    assert program.copy_program(tmp_path / "copy")
    copy = tmp_path / "copy/bin/coterie"
    assert not any(name in os.listxattr(path) for path in (copy, *copy.parents[:2]))
    assert (copy.stat().st_mode & 0o777, copy.stat().st_mtime_ns) == (0o755, command.stat().st_mtime_ns)


def test_the_service_cannot_follow_a_link_through_a_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(program, "_HIDDEN_DIRS", (tmp_path / "home",))
    (tmp_path / "home").mkdir()
    for link, target in {"home/python": "../python", "indirect": "home/python", "direct": "python"}.items():
        (tmp_path / link).symlink_to(target)
    assert program._is_hidden_from_service(tmp_path / "indirect")
    assert not program._is_hidden_from_service(tmp_path / "direct")
