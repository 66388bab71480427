"""The alerts and the dashboard in config/prometheus, against what a real daemon tells Prometheus."""

import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
import yaml

from coterie.monitoring.metrics_server import TOKEN_FILE
from support.real_daemon import DaemonProcess, init_coterie

FOLDER = Path(__file__).resolve().parents[2] / "config/prometheus"
PARTS = ("_bucket", "_count", "_sum")
"""The endings of the names of a histogram's series."""
PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.needs_tool("promtool")


def alert_queries() -> list[str]:
    groups = yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"]
    return [rule["expr"] for group in groups for rule in group["rules"]]


def dashboard_queries() -> list[str]:
    """The queries of the dashboard, with its variables filled in."""
    panels = json.loads((FOLDER / "grafana.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    return [query.replace("$job", "coterie").replace("$__rate_interval", "5m") for query in queries]


@pytest.fixture(scope="module")
def exposition(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The answer of a daemon at its port for metrics."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    folder = tmp_path_factory.mktemp("metrics")
    init_coterie(folder / "one", "watched")
    daemon = DaemonProcess(folder / "one", settings={"metrics": {"address": address}})
    try:
        daemon.start().wait_until_ready()
        token = (folder / "one" / TOKEN_FILE).read_text().strip()
        told = httpx.get(f"http://{address}/metrics", headers={"authorization": f"Bearer {token}"}, trust_env=False)
        assert told.status_code == 200
        assert httpx.get(f"http://{address}/metrics", trust_env=False).status_code == 401
        yield told.text
    finally:
        daemon.kill()


def test_all_metrics_that_alerts_and_dashboard_ask_for_exist(exposition: str) -> None:
    known = set(re.findall(r"^# TYPE (\S+)", exposition, re.MULTILINE))
    known |= {name + part for name in known for part in PARTS}
    asked = set(re.findall(r"coterie_\w+", " ".join([*alert_queries(), *dashboard_queries()])))
    assert len(asked) > 15
    assert asked - known == set()


def promtool(*arguments: str, given: str = "") -> None:
    assert PROMTOOL is not None
    ended = subprocess.run([PROMTOOL, *arguments], input=given, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@needs_promtool
def test_promtool_accepts_the_names(exposition: str) -> None:
    promtool("check", "metrics", given=exposition)


@needs_promtool
def test_the_alerts_do_what_their_tests_say() -> None:
    promtool("test", "rules", str(FOLDER / "alerts.test.yml"))


@needs_promtool
def test_the_queries_of_the_dashboard_can_be_read(tmp_path: Path) -> None:
    rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(dashboard_queries())]
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", str(tmp_path / "rules.yml"))
