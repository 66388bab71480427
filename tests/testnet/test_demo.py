"""Tests that the README demo tells the story of a failover on one screen, and cleans up after itself."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from testnet import demo

TITLES = {"/1": "Product 1: $10", "/2": "Product 2: $20"}
FIRST = {"url": "/1", "title": TITLES["/1"]}
SECOND = {"url": "/2", "title": TITLES["/2"]}


@pytest.mark.daemons
@pytest.mark.smoke
def test_demo(tmp_path: Path) -> None:
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    # The daemons probe Podman if it is installed, and its files are not the demo's.
    environ |= {name: os.environ[name] for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR")}
    ended = subprocess.run([sys.executable, demo.__file__], env=environ, capture_output=True, text=True, check=False)
    output = ended.stdout + ended.stderr
    assert ended.returncode == 0, output

    assert "peer-1, peer-2 and peer-3 found each other" in output
    assert "Hamming distance" in output
    assert re.search(r"peer-\d claimed the list as the .*nearest", output), output
    [victim] = re.findall(r"(peer-\d) was killed", output)
    survivors = sorted({"peer-1", "peer-2", "peer-3"} - {victim})
    survivor = f"(?:{'|'.join(survivors)})"
    assert re.search(rf"{survivor} took over the list as the .*nearest", output), output

    [held] = re.findall(rf"{victim} has fetched .* is waiting for (.*)", output)
    interrupted = re.findall(r"/\d+", held)
    assert interrupted, output
    assert re.findall(rf"(/\d+) by {survivor}", output) == interrupted, output
    assert f"All {demo.PAGES} pages are in it exactly once and match the site" in output
    [requests] = re.findall(r"which got (\d+) requests", output)
    assert int(requests) >= demo.PAGES + len(interrupted)
    assert f"clocks of {' and '.join(survivors)} agree" in output

    rows = output.splitlines()
    assert len(rows) <= 30, output
    assert max(map(len, rows)) <= 100, output
    assert output.count("Weaker sandbox") <= 1
    assert rows[-1].endswith("coterie testnet up")

    assert list(tmp_path.iterdir()) == []
    commands = [str(process.info["cmdline"]) for process in psutil.process_iter(["cmdline"])]
    assert [command for command in commands if str(tmp_path) in command] == []


@pytest.mark.daemons
def test_a_failure_shows_the_logs_of_the_scraper_and_the_daemons(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    scraper = tmp_path / "broken.py"
    scraper.write_text("raise SystemExit(f'cause {6 * 7}')")
    assert demo.main(scraper) == 1
    output = capsys.readouterr().out
    assert "cause 42" in output
    assert "The end of the log of peer-3" in output
    assert "The demo failed: the run ended with the status failure" in output
    assert "Next" not in output


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([FIRST], id="missing"),
        pytest.param([FIRST, SECOND, SECOND], id="repeated"),
        pytest.param([FIRST, {"url": "/2", "title": "Product 2: $21"}], id="wrong"),
    ],
)
def test_output_that_differs_from_the_site_fails_the_demo(rows: list[dict[str, str]]) -> None:
    with pytest.raises(demo.DemoFailed, match="'/2'"):
        demo.compare_with_site(rows, TITLES)
