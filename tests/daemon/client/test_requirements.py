"""The forms in which a project can name its packages."""

import json
from pathlib import Path

import pytest

from coterie.client.requirements import read_requirements
from coterie.formats.package_sources import split_sources
from coterie.generated.locked_packages import select_locked
from coterie.generated.packages import compute_key
from coterie_protocols.errors import UserError
from support.package_index import forget_indexes

BUILDABLE = '[project]\ndependencies = ["lxml"]\n[build-system]\n'


@pytest.fixture(autouse=True)
def _only_pypi(monkeypatch) -> None:
    forget_indexes(monkeypatch)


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
    lines = "'# note' '-i https://pypi.org/simple' '--extra-index-url https://ann:password@team.test' '-e .'"
    exporter = f"#!/bin/sh\nprintf '%s\\n' {lines} '../lib ; python_version > \"3\"' \"lxml==5.1$HASH\""
    write(tmp_path, {"app/pyproject.toml": BUILDABLE, "app/pdm.lock": "", "bin/pdm": exporter})
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    with pytest.raises(UserError, match="needs pdm"):
        read_requirements("app", tmp_path)
    (tmp_path / "bin/pdm").chmod(0o755)
    with pytest.raises(UserError, match="no hash for lxml"):
        read_requirements("app", tmp_path)
    monkeypatch.setenv("HASH", " --hash=sha256:ab")
    assert read_requirements("app", tmp_path) == [
        "--no-deps",
        "--extra-index-url https://team.test",
        "-e ./app",
        './lib ; python_version > "3"',
        "lxml==5.1 --hash=sha256:ab",
    ]


@pytest.mark.parametrize(
    ("locks", "cause"), [(["poetry.lock", "pylock.toml"], "several lock files"), (["pixi.lock"], "pixi.lock")]
)
def test_no_lock_file_is_ignored(tmp_path, locks: list[str], cause: str) -> None:
    write(tmp_path, {"pyproject.toml": BUILDABLE, **dict.fromkeys(locks, "")})
    with pytest.raises(UserError, match=cause):
        read_requirements("pyproject.toml", tmp_path)


def test_a_pylock_file_becomes_lines_for_the_machine(tmp_path) -> None:
    lock = """
        lock-version = "1.0"
        created-by = "test"
        packages = [
            {name = "app", directory = {path = ".", editable = true}},
            {name = "coterie", directory = {path = "/elsewhere"}},
            {name = "fork", vcs = {type = "git", url = "https://t@team.test/a", commit-id = "1", subdirectory = "b"}},
            {name = "own", archive = {url = "https://team.test/own.zip", hashes = {sha256 = "ab"}}},
            {name = "win", marker = "os_name == 'nt'", wheels = [{url = "https://team.test/win-1-py3-none-win32.whl"}]},
        ]
    """
    write(tmp_path, {"app/pyproject.toml": BUILDABLE, "app/pylock.toml": lock})
    lines, sources = split_sources(read_requirements("app", tmp_path))
    assert lines == ["--no-deps"]
    assert select_locked(sources.lock) == [
        "-e ./app",
        "fork @ git+https://team.test/a@1#subdirectory=b",
        "own @ https://team.test/own.zip#sha256=ab",
    ]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        (".config/pip/pip.conf", "[global]\nindex-url = https://other.test\n[install]\nindex_url = {}"),
        (".pip/pip.conf", "[global]\nindex-url = {}"),
        (".config/uv/uv.toml", '[[index]]\nurl = "{}"\ndefault = true'),
        ("uv.toml", '[pip]\nindex-url = "{}"'),
    ],
)
def test_the_callers_index_travels_without_its_login(tmp_path, monkeypatch, name: str, text: str) -> None:
    write(tmp_path, {name: text.format("https://ann:password@team.test/simple")})
    monkeypatch.delenv("PIP_CONFIG_FILE")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME")
    _, sources = split_sources(read_requirements(["lxml"], tmp_path))
    assert sources.settings["index-url"] == ["https://team.test/simple"]
    assert sources.guarded == ["https://team.test/simple"]
    assert "password" not in repr(sources)


def test_different_indexes_of_pip_and_uv_need_a_choice(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PIP_INDEX_URL", "https://one.test")
    monkeypatch.setenv("UV_DEFAULT_INDEX", "https://two.test")
    write(tmp_path, {"pyproject.toml": BUILDABLE, "a.py": "# /// script\n# ///"})
    for requirements in (["lxml"], "pyproject.toml", "a.py"):
        with pytest.raises(UserError, match=r"pip uses the index https://one\.test, but uv"):
            read_requirements(requirements, tmp_path)
    lines = ["--index-url https://${TOKEN}@two.test", "lxml"]
    assert split_sources(read_requirements(lines, tmp_path))[0] == lines


def test_another_index_gives_another_environment(monkeypatch) -> None:
    before = compute_key(["lxml"])
    monkeypatch.setenv("PIP_INDEX_URL", "https://team.test")
    assert compute_key(["lxml"]) != before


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
        ("pyproject.toml", f'{BUILDABLE}[[tool.uv.index]]\nurl = "https://team.test"', "no lock file"),
        ("pyproject.toml", f'{BUILDABLE}[[tool.poetry.source]]\nurl = "https://team.test"', "no lock file"),
        ("pyproject.toml", f"{BUILDABLE}[tool.uv]\nindex = 1", "cannot read the indexes"),
        ("pylock.toml", "packages = [1]", "not a valid lock file"),
        ("pylock.toml", 'lock-version = "2.0"\ncreated-by = "test"', "not a valid lock file"),
        ("list", "--extra-index-url https://token@team.test", "have the login"),
        ("list", "own @ git+https://ann:password@team.test/own", "have the login"),
    ],
)
def test_what_would_install_other_packages_is_refused(tmp_path, name: str, text: str, cause: str) -> None:
    write(tmp_path, {name: text})
    with pytest.raises(UserError, match=cause):
        read_requirements(name, tmp_path)
