"""Tests the alerts and the Grafana dashboard in config/prometheus against a real daemon's metrics."""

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

from coterie.features.monitoring.metrics_server import TOKEN_FILE
from coterie.node.network.bootstrap.bootstrapper import RESULT_LABELS
from support.real_daemon import DaemonProcess, init_coterie

pytestmark = pytest.mark.daemons

CONFIG_DIR = Path(__file__).resolve().parents[2] / "config/prometheus"
HISTOGRAM_SUFFIXES = ("_bucket", "_count", "_sum")
BOOTSTRAP_PANEL = "Bootstrap success rate"
PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.needs_tool("promtool")


def load_alert_queries() -> list[str]:
    groups = yaml.safe_load((CONFIG_DIR / "alerts.yml").read_text())["groups"]
    return [rule["expr"] for group in groups for rule in group["rules"]]


def load_dashboard_queries(title: str | None = None) -> list[str]:
    """Return the queries of one panel, or of all, with their variables substituted."""
    panels = json.loads((CONFIG_DIR / "grafana.json").read_text())["panels"]
    if title is not None:
        panels = [panel for panel in panels if panel["title"] == title]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    return [query.replace("$job", "coterie").replace("$__rate_interval", "5m") for query in queries]


@pytest.fixture(scope="module")
def exposition(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A daemon's response to `GET /metrics`."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    directory = tmp_path_factory.mktemp("metrics")
    init_coterie(directory / "one", "watched")
    daemon = DaemonProcess(directory / "one", settings={"metrics": {"address": address}})
    try:
        daemon.start().wait_until_ready()
        token = (directory / "one" / TOKEN_FILE).read_text().strip()
        response = httpx.get(f"http://{address}/metrics", headers={"authorization": f"Bearer {token}"}, trust_env=False)
        assert response.status_code == 200
        assert httpx.get(f"http://{address}/metrics", trust_env=False).status_code == 401
        yield response.text
    finally:
        daemon.kill()


def test_metrics_used_by_alerts_and_dashboard_exist(exposition: str) -> None:
    exported = set(re.findall(r"^# TYPE (\S+)", exposition, re.MULTILINE))
    exported |= {name + suffix for name in exported for suffix in HISTOGRAM_SUFFIXES}
    queried = set(re.findall(r"coterie_\w+", " ".join([*load_alert_queries(), *load_dashboard_queries()])))
    assert len(queried) > 15
    assert queried - exported == set()


def test_the_bootstrap_panel_selects_results_that_the_daemon_counts() -> None:
    [query] = load_dashboard_queries(BOOTSTRAP_PANEL)
    assert set(re.findall(r"coterie_\w+", query)) == {"coterie_bootstrap_attempts_total"}
    selected = set("|".join(re.findall(r'result=~?"(.*?)"', query)).split("|"))
    assert selected == {RESULT_LABELS["connected"], RESULT_LABELS["failed"]}


def run_promtool(*arguments: str, stdin: str = "") -> None:
    assert PROMTOOL is not None
    result = subprocess.run(
        [PROMTOOL, *arguments], input=stdin, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


@needs_promtool
def test_promtool_accepts_the_names(exposition: str) -> None:
    run_promtool("check", "metrics", stdin=exposition)


@needs_promtool
def test_alert_rule_tests_pass() -> None:
    run_promtool("test", "rules", str(CONFIG_DIR / "alerts.test.yml"))


@needs_promtool
def test_dashboard_queries_are_valid(tmp_path: Path) -> None:
    rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(load_dashboard_queries())]
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    run_promtool("check", "rules", str(tmp_path / "rules.yml"))


@needs_promtool
def test_the_bootstrap_panel_shows_the_success_rate_of_each_method(tmp_path: Path) -> None:
    """A method that has never succeeded has no series of successes, and must still be shown."""
    attempts_per_minute = {
        'method="custom", result="success"': 3,
        'method="custom", result="failure"': 1,
        'method="custom", result="no_candidates"': 4,
        'method="dht", result="failure"': 2,
    }
    series = [
        {"series": f'coterie_bootstrap_attempts_total{{job="coterie", {labels}}}', "values": f"0+{count}x60"}
        for labels, count in attempts_per_minute.items()
    ]
    [query] = load_dashboard_queries(BOOTSTRAP_PANEL)
    rates = [{"labels": '{method="custom"}', "value": 0.75}, {"labels": '{method="dht"}', "value": 0}]
    check = {"expr": query, "eval_time": "1h", "exp_samples": rates}
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"tests": [test]}))
    run_promtool("test", "rules", str(tmp_path / "test.yml"))
