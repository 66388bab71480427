"""Runs a small self-checking workflow for each feature in the table of `docs/differences/features.md`.

The first comment in each `features/*.yml` states GitHub's rule. Optional directives follow: `event:` (the trigger),
`options:` (command-line options), `ends:` (statuses of jobs that do not succeed), `run:` (the status of the run),
`hides:` and `shows:` (patterns that the logs and report must not or must contain) and `setting:` (a worker setting).
With `needs: engine`, the test is skipped if no container engine is available.
"""

import json
import re
import subprocess
from pathlib import Path

import pytest

from coterie.cli.main import main
from support.container_engine import require_container_engine
from support.tools import require_tool

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
TABLE = ROOT / "docs/differences/features.md"
KEYS = "event|options|ends|run|hides|shows|needs|setting"
FEATURES = {path.stem: path for path in sorted((HERE / "features").glob("*.yml"))}


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository that contains the actions and reusable workflows that the feature workflows use."""
    tree = tmp_path_factory.mktemp("features") / "thing"
    files = HERE / "features" / "files"
    for path in files.rglob("*.yml"):
        target = tree / path.relative_to(files)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(path.read_text())
    for command in (
        ["init", "--quiet"],
        ["remote", "add", "origin", "https://github.com/ann/thing.git"],
        ["add", "."],
        ["-c", "user.name=Ann", "-c", "user.email=ann@example.org", "commit", "--quiet", "--message=first"],
    ):
        subprocess.run(["git", "-C", tree, *command], check=True)
    (tree / "new.txt").write_text("not committed")
    return tree


@pytest.mark.system
@pytest.mark.usefixtures("python_command")
@pytest.mark.parametrize("name", FEATURES)
def test_feature(
    name: str, repository: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    directives = dict(
        re.findall(
            r"^# (event|options|ends|run|hides|shows|needs|setting): (.+)$", FEATURES[name].read_text(), re.MULTILINE
        )
    )
    if directives.get("needs") == "engine":
        require_container_engine()
        monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", "auto")
    if directives.get("needs") == "node":
        require_tool("node")
    if "setting" in directives:
        monkeypatch.setenv(*directives["setting"].split("="))
    expected_statuses = dict(re.findall(r"(\S+(?: \(\S+\))?)=(\w+)", directives.get("ends", "")))
    options = [
        "--source",
        str(repository),
        "--event",
        directives.get("event", "push"),
        *directives.get("options", "").split(),
    ]
    options += ["--isolation", "host", "--env", f"DIR={tmp_path}", "--jobs-max", "4", "--json"]
    with pytest.raises(SystemExit) as exit_:
        main(["workflow", "run", str(FEATURES[name]), *options])
    document = json.loads(capsys.readouterr().out)
    logs = "".join(path.read_text() for path in Path(document["folder"]).glob("logs/*"))
    statuses = {job["id"]: job["status"] for job in document["jobs"]}
    assert statuses == {job: expected_statuses.get(job, "success") for job in statuses}, logs
    assert expected_statuses.keys() <= statuses.keys()
    expected = directives.get("run", "failure" if expected_statuses else "success")
    assert (document["status"], exit_.value.code) == (expected, 0 if expected == "success" else 1)
    output = logs + json.dumps(document["jobs"])
    assert "hides" not in directives or not re.search(directives["hides"], output)
    assert "shows" not in directives or re.search(directives["shows"], output)


def test_compatibility_table_lists_every_feature() -> None:
    last_cells = re.findall(r"([^|\n]*)\|$", TABLE.read_text(), re.MULTILINE)
    assert set(re.findall(r"`([\w-]+)\.yml`", " ".join(last_cells))) == set(FEATURES)
