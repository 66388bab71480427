"""Tests the commands that take a pattern against a scripted daemon, and the grouping of findings."""

from dataclasses import asdict, dataclass, field, replace
from functools import partial

import pytest

from coterie.cluster.health_checks import _check_added
from coterie.cluster.secrets.views import ValueView
from coterie.cluster.triggers.views import TriggerServices
from coterie.formats.findings import group_findings
from coterie_protocols.errors import UserError
from support.cli_runner import Cli, run_command
from support.fake_triggers import APP, MIGRATION, PATTERN, FakeTriggers
from support.view_defaults import with_defaults

NAMES = [f"github.com/acme/{name}" for name in ("api", "app", "site")]


@dataclass
class ScriptedDaemon:
    """Each repository has ci.yml, and only `app` has deploy.yml. `site` is public."""

    broken: set[str] = field(default_factory=set)
    moved: set[tuple[str, str]] = field(default_factory=set)
    secrets: list[dict] = field(default_factory=list)
    patterns: list[dict] = field(default_factory=list)
    questions: list[str] = field(default_factory=list)

    def repositories(self, registered: bool = False) -> dict:
        views = (replace(APP, repository=name, mode="added", is_public=name == NAMES[2]) for name in NAMES)
        return {"repositories": [asdict(view) for view in views], "patterns": [asdict(PATTERN)]}

    def list_values(self, kind: str) -> dict:
        entry = with_defaults(ValueView, {"repository": "github.com/acme/*", "matches": NAMES[:1]})
        return {"values": [{**entry, "name": "OWN"}, {**entry, "name": "EVERYONE", "is_shared": True}]}

    def post(self, path: str, body: dict, timeout_s: float) -> dict:
        if path.endswith("/patterns"):
            self.patterns.append(body)
            return {
                **asdict(PATTERN),
                "owner_secrets": ["KEY"],
                "selected": {name: f"https://{name}" for name in NAMES},
            }
        name = body["location"].removeprefix("https://")
        if name in self.broken and not body.get("dry_run"):
            raise UserError("the forge refused", "check the token")
        if path.endswith("/add"):
            return asdict(replace(APP, repository=name, bound_names=(name,), warnings=("they run twice",)))
        files, is_undo = ["ci.yml", *["deploy.yml"] * (name == NAMES[1])], body["step"] == "undo"
        chosen = [file for file in body["workflows"] or files if ((name, file) in self.moved) == is_undo]
        if not body.get("dry_run"):
            assert list(body["confirmed"]) == [*chosen, *(f"switch {file}" for file in chosen)]
            self.moved ^= {(name, file) for file in chosen}
        workflows = [
            {"file": file, "mode": "moved" if (name, file) in self.moved else "off", "obstacles": []} for file in files
        ]
        changes = [f"switch {file}" for file in chosen]
        return asdict(replace(MIGRATION, comparisons=(), notes=())) | {
            "repository": name,
            "workflows": workflows,
            "secrets": self.secrets,
            "chosen": chosen,
            "changes": changes,
        }


@pytest.fixture
def daemon(monkeypatch: pytest.MonkeyPatch) -> ScriptedDaemon:
    daemon = ScriptedDaemon()
    for module in ("coterie.cli.forge.repository", "coterie.features.migration.command"):
        monkeypatch.setattr(f"{module}.get_client", lambda _: daemon)
    monkeypatch.setattr(
        "coterie.features.migration.organization.confirm", lambda text, _: daemon.questions.append(text)
    )
    return daemon


@pytest.fixture
def repository(daemon: ScriptedDaemon, capsys: pytest.CaptureFixture[str]) -> Cli:
    return partial(run_command, capsys, "repository")


def test_a_move_asks_once_survives_a_failure_and_continues(daemon: ScriptedDaemon, repository: Cli) -> None:
    daemon.broken = {NAMES[0]}
    result = repository("migrate", "acme/*", "--move")
    assert (result.code, len(daemon.questions), result.out.count("REPOSITORY")) == (2, 1, 1)
    assert result.err.count("this will switch ci.yml") == 1
    assert f"{NAMES[0]}: the forge refused; check the token" in result.err
    assert "acme/new waits for an admin" in result.err
    assert {name for name, _ in daemon.moved} == set(NAMES[1:])

    daemon.broken = set()
    assert repository("migrate", "acme/*", "--move").code == 0
    assert daemon.questions[1] == f"Run 1 workflow of {NAMES[0]} only on the coterie?"
    assert "there is nothing to move" in repository("migrate", "acme/*", "--move").err

    daemon.patterns.clear()
    assert repository("migrate", "acme/a*", "--undo", "--yes").code == 0
    assert (daemon.moved, daemon.patterns) == ({(NAMES[2], "ci.yml")}, [])


def test_an_unattended_move_needs_the_secrets(daemon: ScriptedDaemon, repository: Cli) -> None:
    daemon.secrets = [{"name": "KEY", "environment": ""}]
    result = repository("migrate", "acme/*", "--move", "--yes")
    assert (result.code, daemon.moved) == (2, set())
    assert [line.strip() for line in result.lines if "secret set" in line] == [
        "coterie secret set KEY -r 'github.com/acme/*'  # the organization's value, used by 2 repositories",
        f"coterie secret set KEY -r {NAMES[2]}",
    ]
    result = repository("migrate", "acme/*", "--move", "--yes", "--allow-unset-secrets", "--json")
    assert (len(result.json()["repositories"]), result.json()["failures"], len(daemon.moved)) == (3, {}, 4)


def test_a_named_workflow_moves_only_where_it_exists(daemon: ScriptedDaemon, repository: Cli) -> None:
    assert repository("migrate", "acme/*", "--move", "--yes", "-w", "deploy.yml").code == 0
    assert "no matching repository has typo.yml" in repository("migrate", "acme/*", "--move", "-w", "typo.yml").err
    assert daemon.moved == {(NAMES[1], "deploy.yml")}


def test_add_continues_after_a_failure_and_groups_warnings(daemon: ScriptedDaemon, repository: Cli) -> None:
    daemon.broken = {NAMES[0]}
    result = repository("add", "acme/*", "--auto", "--shared")
    assert (result.code, result.lines, result.err.count("they run twice")) == (2, NAMES[1:], 1)
    assert (daemon.patterns[0]["auto"], daemon.patterns[0]["shared"]) == (True, True)
    assert "--auto needs a pattern" in repository("add", "acme/app", "--auto").err


def test_list_shows_what_waits(repository: Cli) -> None:
    *_, pattern, row, advice = repository("list").lines
    assert (pattern.split(), row.split()) == (
        ["github.com/acme/*", "pattern", "office"],
        ["github.com/acme/new", "waiting"],
    )
    assert advice.endswith("(it is new); to add it: coterie repository add github.com/acme/new")


def test_doctor_reports_an_identical_finding_once() -> None:
    triggers = FakeTriggers()
    triggers.directories = {
        name: replace(
            APP, repository=name, bound_names=(name,), warnings=("they run twice", *["expired"] * (name == "r3"))
        )
        for name in (f"r{number}" for number in range(30))
    }
    checks = _check_added(TriggerServices(triggers, triggers, triggers))
    assert [check.value for check in checks] == ["r0, r1, r2, r3, r4 and 25 more: they run twice", "r3: expired"]


def test_findings_that_differ_only_in_their_repository_are_grouped() -> None:
    findings = [("h/a/x", "add https://h/a/x."), ("h/a/y", "add h/a/y."), ("h/a/z", "use h/a/z or h/a/z-2")]
    assert group_findings(findings) == ["h/a/x and h/a/y: add REPOSITORY.", "h/a/z: use h/a/z or h/a/z-2"]


def test_adding_a_pattern_names_the_secrets_that_other_pollers_lack(repository: Cli) -> None:
    assert "empty when another machine polls: OWN;" in repository("add", "acme/*", "--shared").err


@pytest.mark.parametrize(("name", "environment"), [("DEPLOY_KEY", ""), ("KEY", "production")])
def test_the_plan_keeps_a_secret_in_its_repositories(daemon, repository: Cli, name: str, environment: str) -> None:
    daemon.secrets = [{"name": name, "environment": environment}]
    commands = [line.split() for line in repository("migrate", "acme/*").lines if "secret set" in line]
    assert [words[words.index("-r") + 1] for words in commands] == NAMES
