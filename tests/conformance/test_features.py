"""Each feature that the table in `workflow/README.md` tells of, as a small workflow that finds out by itself.

In `features/*.yml`, the first comment says GitHub's rule. Then follow, where they are not the usual ones:
`event:` what it runs for, `options:` of the command, `ends:` how jobs end that do not succeed, `run:` how the run does,
`hides:` and `shows:` what the logs and the report must not and must have, `setting:` one of the worker's settings.
With `needs: engine` it is skipped where no container can be run.
"""

import json
import re
import subprocess
from pathlib import Path

import pytest

from coterie.cli.main import main
from support.container_engine import require_container_engine

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
PAGE = ROOT / "protocols/coterie_protocols/workflow/README.md"
KEYS = "event|options|ends|run|hides|shows|needs|setting"
FEATURES = {path.stem: path for path in sorted((HERE / "features").glob("*.yml"))}


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository with what the workflows call."""
    tree = tmp_path_factory.mktemp("features") / "thing"
    files = HERE / "features" / "files"
    for path in files.rglob("*.yml"):
        place = tree / path.relative_to(files)
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(path.read_text())
    for command in (
        ["init", "--quiet"],
        ["remote", "add", "origin", "https://github.com/ann/thing.git"],
        ["add", "."],
        ["-c", "user.name=Ann", "-c", "user.email=ann@example.org", "commit", "--quiet", "--message=first"],
    ):
        subprocess.run(["git", "-C", tree, *command], check=True)
    (tree / "new.txt").write_text("not committed")
    return tree


@pytest.mark.parametrize("name", FEATURES)
def test_feature(
    name: str, repository: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    told = dict(
        re.findall(
            r"^# (event|options|ends|run|hides|shows|needs|setting): (.+)$", FEATURES[name].read_text(), re.MULTILINE
        )
    )
    if told.get("needs") == "engine":
        require_container_engine()
        monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", "auto")
    if "setting" in told:
        monkeypatch.setenv(*told["setting"].split("="))
    ends = dict(re.findall(r"(\S+(?: \(\S+\))?)=(\w+)", told.get("ends", "")))
    options = ["--source", str(repository), "--event", told.get("event", "push"), *told.get("options", "").split()]
    options += ["--isolation", "host", "--env", f"DIR={tmp_path}", "--jobs-max", "4", "--json"]
    with pytest.raises(SystemExit) as exit_:
        main(["workflow", "run", str(FEATURES[name]), *options])
    document = json.loads(capsys.readouterr().out)
    logs = "".join(path.read_text() for path in Path(document["folder"]).glob("logs/*"))
    ended = {job["id"]: job["status"] for job in document["jobs"]}
    assert ended == {job: ends.get(job, "success") for job in ended}, logs
    assert ends.keys() <= ended.keys()
    expected = told.get("run", "failure" if ends else "success")
    assert (document["status"], exit_.value.code) == (expected, 0 if expected == "success" else 1)
    told_of_it = logs + json.dumps(document["jobs"])
    assert "hides" not in told or not re.search(told["hides"], told_of_it)
    assert "shows" not in told or re.search(told["shows"], told_of_it)


def test_the_table_names_each_of_them() -> None:
    links = re.findall(r"\]\(([^)]*tests/conformance/features/([^)/]+)\.yml)\)", PAGE.read_text())
    assert {name for _, name in links} == set(FEATURES)
    assert all((PAGE.parent / link).is_file() for link, _ in links)
