"""Tests that the GitHub Actions example in config/examples runs offline and behaves as documented."""

import json
import shutil
from pathlib import Path

import pytest

from coterie.cli.main import main

CONFIG = Path(__file__).resolve().parents[2] / "config"


@pytest.mark.slow
def test_site_example_builds_and_then_uses_the_cache(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    shutil.copytree(CONFIG, tmp_path / "tree" / "config")
    file, out = tmp_path / "tree/config/examples/site.yml", tmp_path / "out"
    outcomes: list[str] = []
    for _ in range(2):
        with pytest.raises(SystemExit) as exit_:
            main(["workflow", "run", str(file), "-C", str(tmp_path / "tree"), "--artifacts", str(out), "--json"])
        document = json.loads(capsys.readouterr().out)
        assert exit_.value.code == 0, document
        steps = [step for job in document["jobs"] for step in job["steps"]]
        outcomes.append(next(step["outcome"] for step in steps if step["title"] == "Make the page"))
        assert "| coterie.html |" in "".join(step["summary"] for step in steps)
    assert outcomes == ["success", "skipped"]
    assert sorted(path.name for path in (out / "site").iterdir()) == ["coterie.html", "testnet.html"]
