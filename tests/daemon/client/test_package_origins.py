"""A machine installs the packages that the submitter has, or nothing. These tests run the real pip and uv."""

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from coterie.client.requirements import read_requirements
from coterie.formats.generated_steps import LOGIN_SECRET
from coterie.formats.package_sources import split_sources
from coterie.generated import packages
from coterie_protocols.errors import UserError
from support.node_packages import install_python_program
from support.package_index import GUARDED, PASSWORD, STORE, Indexes, digest, forget_indexes, serve_indexes

pytestmark = pytest.mark.system

PROJECT = '[project]\nname = "app"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = ["teamlib"]\n'
EXPLICIT = """
[tool.uv.sources]
teamlib = {{ index = "team" }}
[[tool.uv.index]]
name = "team"
url = "{}"
explicit = true
"""


class Team:
    """The machine's default index is `public`, where a stranger has published the name of the team's package."""

    def __init__(self, top: Path, indexes: Indexes, monkeypatch: pytest.MonkeyPatch) -> None:
        self.tree = top / "tree"
        self.indexes = indexes
        self._environment = top / "machine"
        self._monkeypatch = monkeypatch
        for index in ("public", "private", GUARDED):
            indexes.publish(index, "teamlib")

    def write(self, name: str, text: str) -> None:
        (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
        (self.tree / name).write_text(text)

    def run(self, *command: str, **variables: str) -> None:
        subprocess.run(command, cwd=self.tree, env=os.environ | variables, check=True)

    def read(self, requirements: object, **variables: str) -> list[str]:
        with self._monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            return read_requirements(requirements, self.tree)

    def install(self, requirements: list[str], **variables: str) -> str:
        """Return the origin of the package that the machine has got."""
        with self._monkeypatch.context() as patch:
            for name, value in {"PIP_INDEX_URL": self.indexes.url("public"), **variables}.items():
                patch.setenv(name, value)
            patch.setattr(packages, "find_spec", lambda _: None)  # ensurepip takes seconds
            packages.install(requirements, self._environment)
        return (packages.find_site_packages(self._environment) / "teamlib.py").read_text().split("'")[1]

    def create_environment(self, index: str) -> None:
        venv.create(self.tree / ".venv")
        pip = (sys.executable, "-m", "pip", "--python", ".venv/bin/python")
        self.run(*pip, "install", "--index-url", self.indexes.url(index), "teamlib")


@pytest.fixture(scope="module")
def uv() -> Path:
    return install_python_program("uv==0.14.0", "uv")


@pytest.fixture
def team(tmp_path, monkeypatch, uv):
    forget_indexes(monkeypatch)
    (tmp_path / "tree").mkdir()
    monkeypatch.chdir(tmp_path / "tree")
    monkeypatch.setenv("PATH", f"{uv.parent}:{os.environ['PATH']}")
    monkeypatch.setenv("UV_PYTHON", sys.executable)
    monkeypatch.setenv("UV_NO_CACHE", "1")
    monkeypatch.setenv("PIP_NO_CACHE_DIR", "1")
    with serve_indexes(tmp_path / "www") as indexes:
        monkeypatch.setenv("UV_DEFAULT_INDEX", indexes.url("public"))
        yield Team(tmp_path, indexes, monkeypatch)


@pytest.fixture
def pip_team(team, monkeypatch) -> Team:
    monkeypatch.delenv("UV_DEFAULT_INDEX")
    return team


@pytest.mark.parametrize("name", ["pyproject.toml", "uv.lock", ".venv"])
def test_a_locked_package_keeps_its_index_and_its_hash(team, name: str) -> None:
    team.write("pyproject.toml", PROJECT + EXPLICIT.format(team.indexes.url("private")))
    team.run("uv", "sync")
    requirements = team.read(name)
    assert team.install(requirements) == "private 1.0"
    team.indexes.publish("private", "teamlib", origin="replaced")
    with pytest.raises(UserError, match="installing the requirements failed"):
        team.install(requirements)


def test_a_member_of_a_workspace_uses_the_lock_at_its_root(team) -> None:
    team.write("pyproject.toml", '[tool.uv.workspace]\nmembers = ["apps/*"]\nexclude = ["apps/other"]')
    team.write("apps/report/pyproject.toml", PROJECT)
    team.write("apps/other/pyproject.toml", PROJECT)
    team.run("uv", "lock")
    team.indexes.publish("public", "teamlib", "2.0")
    assert team.install(team.read("apps/report/pyproject.toml")) == "public 1.0"
    assert team.install(team.read("apps/other/pyproject.toml")) == "public 2.0"


def test_a_script_keeps_its_index_and_its_lock(team) -> None:
    metadata = 'dependencies = ["teamlib"]' + EXPLICIT.format(team.indexes.url("private"))
    team.write("a.py", "# /// script\n" + "".join(f"# {line}\n" for line in metadata.splitlines()) + "# ///\n")
    assert team.install(team.read("a.py")) == "private 1.0"
    team.run("uv", "lock", "--script", "a.py")
    team.indexes.publish("private", "teamlib", "2.0")
    assert team.read("a.py.lock") == team.read("a.py")
    assert team.install(team.read("a.py")) == "private 1.0"


def test_a_pylock_file_of_pip_is_installed(pip_team) -> None:
    pip_team.write("pyproject.toml", PROJECT)
    pip_team.run(sys.executable, "-m", "pip", "lock", "--index-url", pip_team.indexes.url("private"), "teamlib")
    pip_team.indexes.publish("private", "teamlib", "2.0")
    assert pip_team.read("pylock.toml") == pip_team.read("pyproject.toml")
    assert pip_team.install(pip_team.read("pylock.toml")) == "private 1.0"


def test_a_file_of_pypi_comes_from_the_machines_mirror_if_it_has_the_hash(pip_team) -> None:
    wheel = pip_team.indexes.publish("public", "teamlib")
    local = pip_team.indexes.publish("../tree/wheels", "own").resolve().relative_to(pip_team.tree)
    lock = f"""
        lock-version = "1.0"
        created-by = "test"
        [[packages]]
        name = "teamlib"
        version = "1.0"
        wheels = [{{url = "https://files.pythonhosted.org/a/{wheel.name}", hashes = {{sha256 = "{digest(wheel)}"}}}}]
        [[packages]]
        name = "own"
        wheels = [{{path = "{local}", hashes = {{}}}}]
        [[packages]]
        name = "absent"
        marker = "'docs' in dependency_groups"
        directory = {{path = "absent"}}
    """
    pip_team.write("pylock.toml", lock)
    requirements = pip_team.read("pylock.toml")
    assert pip_team.install(requirements) == "public 1.0"
    with pytest.raises(UserError, match="installing the requirements failed"):
        pip_team.install(requirements, PIP_INDEX_URL=pip_team.indexes.url("private"))


def test_the_callers_index_replaces_those_of_the_machine(pip_team) -> None:
    url = pip_team.indexes.url
    pip_team.indexes.publish("public", "teamlib", "2.0")
    requirements = pip_team.read(["teamlib"], PIP_INDEX_URL=url("private"))
    assert pip_team.install(requirements, PIP_EXTRA_INDEX_URL=url("public")) == "private 1.0"
    assert pip_team.install(pip_team.read(["teamlib"])) == "public 2.0"


def test_the_first_index_of_uv_wins_against_a_higher_version(team) -> None:
    team.indexes.publish("public", "teamlib", "2.0")
    assert team.install(team.read(["teamlib"], UV_INDEX=f"team={team.indexes.url('private')}")) == "private 1.0"


def test_an_environment_of_uv_keeps_the_order_of_its_indexes(team) -> None:
    team.write("uv.toml", f'[[index]]\nurl = "{team.indexes.url("private")}"')
    team.run("uv", "venv")
    team.run("uv", "pip", "install", "--python", ".venv", "teamlib")
    assert team.install(team.read(".venv")) == "private 1.0"


def test_an_environment_gets_its_own_code_or_nothing(pip_team) -> None:
    pip_team.create_environment("private")
    with pytest.raises(UserError, match=r"another teamlib 1\.0"):
        pip_team.install(pip_team.read(".venv"))
    assert pip_team.install(pip_team.read(".venv", PIP_INDEX_URL=pip_team.indexes.url("private"))) == "private 1.0"


def test_a_list_uses_the_index_of_an_environment_that_is_not_active(pip_team, monkeypatch) -> None:
    monkeypatch.delenv("VIRTUAL_ENV", raising=False)
    monkeypatch.delenv("PIP_CONFIG_FILE", raising=False)
    venv.create(pip_team.tree / ".venv")
    pip_team.write(".venv/pip.conf", f"[global]\nindex-url={pip_team.indexes.url('private')}\n")
    assert pip_team.install(pip_team.read(["teamlib"])) == "private 1.0"


@pytest.mark.parametrize(
    ("name", "text", "requirements"),
    [
        ("requirements.txt", "--index-url {}\nteamlib\n", ".venv"),
        ("pdm.toml", '[pypi]\nurl = "{}"\n', ".venv"),
        ("pdm.toml", '[pypi.team]\nurl = "{}"\n', ["teamlib"]),
        ("Pipfile", '[[source]]\nurl = "{}"\n', ".venv"),
        ("pyproject.toml", '[[tool.poetry.source]]\nurl = "{}"\n', ".venv"),
        ("pyproject.toml", '[[tool.poetry.source]]\nurl = "{}"\n', ["teamlib"]),
    ],
)
def test_an_index_that_only_the_project_names_is_not_ignored(pip_team, name: str, text: str, requirements) -> None:
    url = pip_team.indexes.url("private")
    pip_team.create_environment("private")
    pip_team.write(name, text.format(url))
    with pytest.raises(UserError, match=f"{name} names the index"):
        pip_team.read(requirements)
    passed = read_requirements(requirements, pip_team.tree, variables=["PIP_INDEX_URL"])
    assert pip_team.install(passed, PIP_INDEX_URL=url) == "private 1.0"
    assert pip_team.read(requirements, PIP_INDEX_URL=url)


def test_the_users_index_of_pdm_counts_for_its_projects(pip_team, tmp_path, monkeypatch) -> None:
    (tmp_path / "pdm-settings.toml").write_text(f'pypi.url = "{pip_team.indexes.url("private")}"')
    monkeypatch.setenv("PDM_CONFIG_FILE", str(tmp_path / "pdm-settings.toml"))
    assert pip_team.read(["teamlib"])
    pip_team.write(".pdm-python", "python")
    with pytest.raises(UserError, match=r"pdm-settings\.toml names the index"):
        pip_team.read(["teamlib"])


def test_an_environment_of_poetry_takes_the_index_from_its_lock(pip_team) -> None:
    wheel = pip_team.indexes.publish("private", "teamlib")
    pip_team.create_environment("private")
    lock = f"""
        [[package]]
        name = "teamlib"
        version = "1.0"
        files = [{{file = "{wheel.name}", hash = "sha256:{digest(wheel)}"}}]
        source = {{type = "legacy", url = "{pip_team.indexes.url("private")}"}}
    """
    pip_team.write("poetry.lock", lock)
    assert pip_team.install(pip_team.read(".venv")) == "private 1.0"
    pip_team.write("poetry.lock", lock.replace('"1.0"', '"0.9"'))
    with pytest.raises(UserError, match=r"no lock file has version 1\.0"):
        pip_team.read(".venv")


def test_an_environment_of_pdm_keeps_the_hashes_of_its_lock_whichever_index_it_used(pip_team) -> None:
    wheel = pip_team.indexes.publish("private", "teamlib")
    pip_team.create_environment("private")
    lock = f"""
        [[package]]
        name = "teamlib"
        version = "1.0"
        files = [{{file = "{wheel.name}", hash = "sha256:{digest(wheel)}"}}]
    """
    pip_team.write("pdm.lock", lock)
    with pytest.raises(UserError, match="installing the requirements failed"):
        pip_team.install(pip_team.read(".venv"))
    assert pip_team.install(pip_team.read(".venv"), PIP_INDEX_URL=pip_team.indexes.url("private")) == "private 1.0"


def test_pip_never_falls_back_from_an_index_that_the_machine_cannot_use(pip_team, tmp_path) -> None:
    with serve_indexes(tmp_path) as stopped:
        unreachable = stopped.url("private")
    with pytest.raises(UserError, match="cannot reach the package index"):
        pip_team.install(pip_team.read(["teamlib"], PIP_EXTRA_INDEX_URL=unreachable))
    with pytest.raises(UserError, match="cannot reach the package index"):
        pip_team.install(read_requirements(["teamlib"], tmp_path, None, ["PIP_FIND_LINKS"]), PIP_FIND_LINKS=unreachable)
    pip_team.write("base.txt", f"--extra-index-url {pip_team.indexes.url(GUARDED)}\nteamlib")
    with pytest.raises(UserError, match="status 401"):
        pip_team.install(pip_team.read(["-r base.txt"]))
    (tmp_path / "wheels").mkdir()
    requirements = pip_team.read(["teamlib"], PIP_FIND_LINKS=str(tmp_path / "wheels"))
    (tmp_path / "wheels").rmdir()
    with pytest.raises(UserError, match="lacks the package index"):
        pip_team.install(requirements)


def test_an_index_may_forbid_the_packages_that_it_lacks(pip_team) -> None:
    pip_team.indexes.publish("public", "other")
    pip_team.indexes.publish(STORE, "teamlib", "2.0")
    requirements = pip_team.read(["other", "teamlib"], PIP_EXTRA_INDEX_URL=pip_team.indexes.url(STORE))
    assert pip_team.install(requirements) == "store 2.0"


def test_a_login_comes_only_from_the_secret_or_from_the_machine(pip_team) -> None:
    login = pip_team.indexes.url(GUARDED, with_login=True)
    requirements = pip_team.read(["teamlib"], PIP_INDEX_URL=login)
    assert PASSWORD not in repr(split_sources(requirements))
    with pytest.raises(UserError, match="needs your login"):
        pip_team.install(requirements)
    assert pip_team.install(requirements, **{LOGIN_SECRET: login}) == "guarded 1.0"
    assert pip_team.install(requirements, PIP_INDEX_URL=login) == "guarded 1.0"


def test_a_lock_is_installed_with_the_secret_login(team) -> None:
    login = team.indexes.url(GUARDED, with_login=True)
    team.write("pyproject.toml", PROJECT + EXPLICIT.format(login))
    team.run("uv", "lock")
    requirements = team.read("pyproject.toml")
    assert PASSWORD not in repr(split_sources(requirements))
    assert team.install(requirements, **{LOGIN_SECRET: login}) == "guarded 1.0"


@pytest.mark.parametrize("variable", ["PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "UV_INDEX"])
def test_a_token_in_the_path_of_an_index_is_in_no_run_log_or_environment(team, tmp_path, capfd, variable: str) -> None:
    team.indexes.publish(PASSWORD, "teamlib", "2.0", origin="tokened")
    url = team.indexes.url(PASSWORD)
    settings = {variable: url} if variable == "UV_INDEX" else {variable: url, "UV_DEFAULT_INDEX": ""}
    requirements = team.read(["teamlib"], **settings)
    assert PASSWORD not in repr(split_sources(requirements))
    with pytest.raises(UserError, match="could contain a token"):
        team.install(requirements)
    assert team.install(requirements, **{LOGIN_SECRET: url}) == "tokened"
    assert team.install(requirements, PIP_INDEX_URL=url) == "tokened"
    assert PASSWORD not in "".join(capfd.readouterr())
    files = (path for path in (tmp_path / "machine").rglob("*") if path.is_file())
    assert not [path for path in files if PASSWORD.encode() in path.read_bytes()]


def test_the_path_of_an_index_that_the_project_names_needs_no_secret(team) -> None:
    team.indexes.publish("nightly-builds", "teamlib")
    team.write("pyproject.toml", PROJECT + f'[[tool.uv.index]]\nurl = "{team.indexes.url("nightly-builds")}"')
    team.run("uv", "lock")
    assert team.install(team.read("pyproject.toml")) == "nightly-builds 1.0"
