"""Installing the service, with a systemd that only takes notes; `make service-test` has a real one."""

import subprocess
from dataclasses import replace
from importlib.metadata import distribution
from pathlib import Path

import pytest

from coterie.admin.install import install, program
from coterie.admin.install import paths as place_module
from coterie.admin.install.install import InstallOptions, uninstall
from coterie.admin.install.paths import ACCOUNT, ServicePaths, get_user_service_paths
from coterie.admin.install.systemd import describe_service, list_next_steps
from coterie.admin.install.unit_files import PACKAGED_UNITS_DIR
from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import IDENTITY_FILE, init_coterie
from coterie.network.identity_file import load_identity
from coterie.settings.settings import load_settings
from coterie_protocols.clock.genesis_and_join import LongToken, issue_certificate, token_to_text
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import SigningKey


class SystemdDouble:
    """A systemd whose service runs once it was started."""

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
        known = {"ActiveState": "active" if running else "inactive", "MainPID": "1" if running else "0"}
        return {name: known.get(name, "") for name in names}

    def is_active(self) -> bool:
        return "start" in self.calls

    def start(self, restart: bool) -> None:
        self.calls.append("restart" if restart else "start")


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Puts a double in the place of systemd, and returns the list of its calls."""
    for name in ("install", "systemd"):
        monkeypatch.setattr(f"coterie.admin.install.{name}.Systemd", SystemdDouble)
    monkeypatch.setattr(SystemdDouble, "calls", [], raising=False)
    monkeypatch.setattr(install, "_get_start_time", lambda _: float("inf"))
    return SystemdDouble.calls


@pytest.fixture
def place(tmp_path: Path) -> ServicePaths:
    """A user's own."""
    return ServicePaths(tmp_path / "units", tmp_path / "config" / "coterie.yaml", tmp_path / "data", None)


def test_one_command_installs_founds_and_starts(place: ServicePaths, calls: list[str]) -> None:
    said: list[str] = []
    assert install.install(place, InstallOptions(name="office"), said.append)
    assert "founded the coterie office" in said
    assert calls == ["daemon-reload", "enable --quiet coterie.service", "start"]
    assert f"ExecStart={program.find_current_program()} up" in place.unit.read_text(encoding="utf-8").splitlines()
    assert load_settings(place.settings).isolation == "walled"
    assert describe_service(place)["state"] == "active"


def test_a_second_time_changes_nothing(place: ServicePaths, calls: list[str]) -> None:
    install.install(place, InstallOptions(), lambda _: None)
    said: list[str] = []
    install.install(place, InstallOptions(), said.append)
    assert said == ["it runs: "]
    assert calls.count("restart") == 0


def test_a_daemon_older_than_its_files_is_restarted(
    place: ServicePaths, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    install.install(place, InstallOptions(), lambda _: None)
    monkeypatch.setattr(install, "_get_start_time", lambda _: 0.0)
    install.install(place, InstallOptions(), lambda _: None)
    assert calls[-1] == "restart"


def test_a_daemon_that_was_started_by_hand_is_named(place: ServicePaths, calls: list[str]) -> None:
    init_coterie(place.data_dir, "home")
    with instance_lock(place.data_dir), pytest.raises(UserError, match=r"another daemon uses .* \(pid \d+\)"):
        install.install(place, InstallOptions(), lambda _: None)
    assert not place.unit.exists()


def test_a_package_leaves_founding_to_people(place: ServicePaths, calls: list[str]) -> None:
    assert not install.install(place, InstallOptions(later=True), lambda _: None)
    assert "start" not in calls
    assert "--join TOKEN" in list_next_steps(place, None)[1][0]


def test_a_unit_written_by_hand_is_kept_beside(place: ServicePaths, calls: list[str]) -> None:
    place.units.mkdir()
    place.unit.write_text("[Service]\nExecStart=/mine\n", encoding="utf-8")
    install.install(place, InstallOptions(later=True), lambda _: None)
    assert (place.units / "coterie.service.old").read_text(encoding="utf-8") == "[Service]\nExecStart=/mine\n"


def test_settings_that_are_there_stay(place: ServicePaths, calls: list[str]) -> None:
    place.settings.parent.mkdir()
    place.settings.write_text("slots: 3\n", encoding="utf-8")
    install.install(place, InstallOptions(later=True), lambda _: None)
    assert place.settings.read_text(encoding="utf-8") == "slots: 3\n"


def test_settings_that_put_the_data_elsewhere_are_followed_or_refused(
    place: ServicePaths, calls: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = tmp_path / "coterie" / "coterie.yaml"
    settings.parent.mkdir()
    settings.write_text("data_dir: /srv/coterie\n", encoding="utf-8")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert get_user_service_paths().data_dir == Path("/srv/coterie")
    with pytest.raises(UserError, match="the service has its data in"):
        install.install(replace(place, settings=settings), InstallOptions(), lambda _: None)


def test_data_stays_unless_told_otherwise(place: ServicePaths, calls: list[str]) -> None:
    install.install(place, InstallOptions(), lambda _: None)
    uninstall(place, purge=False, report=lambda _: None)
    assert not place.unit.exists()
    assert place.data_dir.exists()
    with pytest.raises(NotFound, match="no service is installed"):
        uninstall(place, purge=False, report=lambda _: None)
    uninstall(place, purge=True, report=lambda _: None)
    assert not place.data_dir.exists()


def invitation(data_dir: Path, name: str) -> str:
    """A token to a coterie that is founded for it."""
    founding, invite = init_coterie(data_dir, name), SigningKey(bytes(32))
    certificate = issue_certificate(
        load_identity(data_dir / IDENTITY_FILE),
        coterie=founding.coterie,
        invite=invite.peer_id,
        roles=("work",),
        labels=(),
        expires_ms=2**52,
        uses=1,
    )
    return token_to_text(LongToken(founding.events, certificate, invite.seed, ("/ip4/127.0.0.1/tcp/4001",)))


def test_a_machine_joins_by_an_invitation_and_keeps_to_it(
    place: ServicePaths, calls: list[str], tmp_path: Path
) -> None:
    said: list[str] = []
    token = invitation(tmp_path / "founder", "office")
    install.install(place, InstallOptions(token), said.append)
    assert "was invited to the coterie office" in said
    install.install(place, InstallOptions(token), said.append)
    assert said[-1] == "it runs: "
    with pytest.raises(UserError, match="this machine belongs to office"):
        install.install(place, InstallOptions(invitation(tmp_path / "other", "lab")), said.append)


def test_the_machines_settings_let_its_group_in(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    machines = ServicePaths(tmp_path, tmp_path / "coterie.yaml", tmp_path, ACCOUNT)
    install._write_settings(machines, lambda _: None)
    settings = load_settings(machines.settings)
    assert (settings.isolation, settings.socket_group) == ("walled", ACCOUNT)


def test_the_copy_of_a_program_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(program, "_HIDDEN_DIRS", ())
    monkeypatch.setattr(
        program, "_list_required_distributions", lambda: [distribution("coterie"), distribution("click")]
    )
    home, link = tmp_path / "opt", tmp_path / "bin" / "coterie"
    assert program.copy_program(home)
    assert program.link_program(home / "bin" / "coterie", link)
    told = subprocess.run([link, "--version"], capture_output=True, text=True, check=True, cwd="/")
    assert told.stdout == f"coterie {distribution('coterie').version}\n"
    assert list(home.glob(f"lib/*/site-packages/{PACKAGED_UNITS_DIR}/user/coterie.service"))
    assert not program.copy_program(home)
    assert not program.link_program(home / "bin" / "coterie", link)
    assert program.remove_program(home, link)
    assert not home.exists()
    assert not link.is_symlink()


def test_an_archive_with_its_own_python_is_copied_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive, home = tmp_path / "coterie-1", tmp_path / "opt"
    for name in ("bin/coterie", "python/bin/python3.11"):
        (archive / name).parent.mkdir(parents=True)
        (archive / name).write_text(name)
    monkeypatch.setattr(program.sys, "base_prefix", str(archive / "python"))
    assert program.copy_program(home)
    assert (home / "python/bin/python3.11").read_text() == "python/bin/python3.11"
    assert not program.copy_program(home)


def test_the_copy_has_what_the_daemon_needs_and_no_more() -> None:
    names = {each.name for each in program._list_required_distributions()}
    assert {"coterie", "trio", "libp2p", "pydantic_core"} <= names
    assert not names & {"pytest", "mypy", "ruff"}


def test_a_link_to_an_older_program_is_turned(tmp_path: Path) -> None:
    link = tmp_path / "coterie"
    link.symlink_to("/opt/older/bin/coterie")
    assert program.link_program(Path("/opt/new/bin/coterie"), link)
    assert link.readlink() == Path("/opt/new/bin/coterie")


def test_a_link_to_an_older_program_does_not_hide_that_of_a_package(tmp_path: Path) -> None:
    link, packages, real = tmp_path / "local", tmp_path / "usr", tmp_path / "lib"
    real.touch()
    packages.symlink_to(real)
    assert not program.link_program(real, link, [packages])
    link.symlink_to("/opt/older/bin/coterie")
    assert program.link_program(real, link, [packages])
    assert not link.is_symlink()


def test_subordinate_ids_are_those_that_nobody_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "subuid").write_text("alice:100000:65536\nbob:165536:65536\n", encoding="utf-8")
    commands: list[list[str]] = []
    monkeypatch.setattr(place_module, "SUBORDINATE_FILES", (tmp_path / "subuid", tmp_path / "subgid"))
    monkeypatch.setattr(place_module, "_run", commands.append)
    assert place_module.allocate_subordinate_ids()
    assert commands == [["usermod", *("--add-subuids", "231072-296607", "--add-subgids", "231072-296607"), ACCOUNT]]
    (tmp_path / "subuid").write_text(f"{ACCOUNT}:100000:65536\n", encoding="utf-8")
    assert not place_module.allocate_subordinate_ids()
