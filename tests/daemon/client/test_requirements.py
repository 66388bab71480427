"""The forms in which a project can name its packages."""

import json
from pathlib import Path

import pytest

from coterie.client.requirements import read_requirements
from coterie_protocols.errors import UserError

BUILDABLE = '[project]\ndependencies = ["lxml"]\n[build-system]\n'


def write(top: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)


@pytest.mark.parametrize(
    ("line", "result"),
    [
        ("-r base.txt", "-r lists/base.txt"),
        ("--constraint=base.txt  # why", "--constraint lists/base.txt  # why"),
        ("-f ../wheels", "-f wheels"),
        pytest.param("-r lists/base.txt", "-r lists/base.txt", id="as in release 0.6.0"),
        pytest.param("-r prod.txt", "-r prod.txt", id="as in release 0.6.0, with the same name"),
        ("./wheels/a.whl", "./wheels/a.whl"),
    ],
)
def test_paths_mean_what_they_mean_to_pip(tmp_path, line: str, result: str) -> None:
    write(tmp_path, {"lists/prod.txt": line, "lists/base.txt": "", "prod.txt": "", "wheels/a.whl": ""})
    assert read_requirements("lists/prod.txt", tmp_path) == [result]


@pytest.mark.parametrize(
    ("name", "text", "lines"),
    [
        ("pyproject.toml", '[project]\ndependencies = ["lxml>=5", "coterie"]', ["lxml>=5"]),
        ("lib/pyproject.toml", BUILDABLE, ["-e ./lib"]),
        ("a.py", '# /// script\r\n# dependencies = [\r\n#   "lxml",\r\n#\r\n# ]\r\n# ///\r\nimport lxml', ["lxml"]),
    ],
)
def test_projects_and_scripts_give_their_dependencies(tmp_path, name: str, text: str, lines: list[str]) -> None:
    write(tmp_path, {name: text})
    assert read_requirements(name, tmp_path) == lines


def test_a_lock_file_is_exported_by_its_tool(tmp_path, monkeypatch) -> None:
    exporter = "#!/bin/sh\nprintf '%s\\n' '# note' '-e .' '../lib ; python_version > \"3\"' 'lxml==5.1'"
    write(tmp_path, {"app/pyproject.toml": BUILDABLE, "app/uv.lock": "", "bin/uv": exporter})
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    with pytest.raises(UserError, match="needs uv"):
        read_requirements("app", tmp_path)
    (tmp_path / "bin/uv").chmod(0o755)
    assert read_requirements("app", tmp_path) == ["--no-deps", "-e ./app", './lib ; python_version > "3"', "lxml==5.1"]


def install(environment: Path, name: str, origin: dict | None = None) -> None:
    metadata = f"lib/python3.12/site-packages/{name}-1.0.dist-info"
    write(environment, {"pyvenv.cfg": "", f"{metadata}/METADATA": f"Name: {name}\nVersion: 1.0\n"})
    if origin:
        write(environment, {f"{metadata}/direct_url.json": json.dumps(origin)})


def test_a_virtual_environment_gives_its_exact_packages(tmp_path) -> None:
    environment = tmp_path / ".venv"
    for name in ("lxml", "pip", "coterie"):
        install(environment, name)
    install(environment, "own", {"url": (tmp_path / "my lib").as_uri(), "dir_info": {"editable": True}})
    install(environment, "fork", {"url": "https://example.org/fork", "vcs_info": {"vcs": "git", "commit_id": "abc"}})
    lines = ["--no-deps", "-e './my lib'", "fork @ git+https://example.org/fork@abc", "lxml==1.0"]
    assert read_requirements(".venv", tmp_path) == lines
    install(environment, "far", {"url": (tmp_path.parent / "far").as_uri(), "dir_info": {}})
    with pytest.raises(UserError, match=r"far comes from .* outside the project"):
        read_requirements(".venv", tmp_path)


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        ("a.py", "import lxml", "no `# /// script` block"),
        ("pyproject.toml", "[project", "invalid TOML"),
        ("pyproject.toml", "[tool.ruff]", "no dependencies"),
        ("pyproject.toml", '[project]\ndependencies = ["own"]\n[tool.uv.sources]\nown = {path = "lib"}', "only uv"),
    ],
)
def test_what_would_install_other_packages_is_refused(tmp_path, name: str, text: str, cause: str) -> None:
    write(tmp_path, {name: text})
    with pytest.raises(UserError, match=cause):
        read_requirements(name, tmp_path)
