"""Tests the forms of the `notify` and `pings` settings, and that their URLs are never revealed."""

from pathlib import Path

import pytest

from coterie.features.monitoring.notifications.result_changes import NotificationFilter
from coterie.features.monitoring.settings import TARGETS_MAX
from coterie.settings.settings import Settings, load_settings
from coterie_protocols.errors import UserError
from support.cli_runner import run_command

TOKEN = "s3cr3t-t0ken"
HOOK = f"https://anna:{TOKEN}@alerts.example.com:8443/{TOKEN}?key={TOKEN}"


@pytest.fixture(autouse=True)
def _no_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("CONFIG", "NOTIFY"):
        monkeypatch.delenv(f"COTERIE_{name}", raising=False)


def load(directory: Path, text: str) -> Settings:
    (directory / "c.yaml").write_text(text)
    return load_settings(directory / "c.yaml")


def get_urls(settings: Settings) -> list[str]:
    return [keys.url.get_secret_value() for keys in settings.notify]


def test_accepts_a_single_url_or_a_list_of_urls_and_maps(tmp_path: Path) -> None:
    settings = load(tmp_path, f"notify: ['{HOOK}', {{url: 'slack://a/b/c', secret: {TOKEN}}}, env:HOOK]")
    assert get_urls(settings) == [HOOK, "slack://a/b/c", "env:HOOK"]
    assert get_urls(load(tmp_path, f"notify: '{HOOK}'")) == [HOOK]


def test_target_can_filter_runs(tmp_path: Path) -> None:
    settings = load(
        tmp_path, f"notify: [{{url: '{HOOK}', secret: x, refs: refs/heads/main, events: [push, schedule]}}]"
    )
    assert settings.notify[0].scope == NotificationFilter(refs=("refs/heads/main",), events=("push", "schedule"))
    shown = "https://alerts.example.com:8443/… (signed; refs: refs/heads/main; events: push schedule)"
    assert settings.model_dump(mode="json")["notify"] == [shown]


@pytest.mark.parametrize(
    "text",
    [
        f"{HOOK},mailto://anna:x@example.com?to=b@example.com,c@example.com",
        f"{HOOK} mailto://anna:x@example.com?to=b@example.com,c@example.com",
        f"['{HOOK}', 'mailto://anna:x@example.com?to=b@example.com,c@example.com']",
    ],
)
def test_environment_variable_accepts_several_urls(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setenv("COTERIE_NOTIFY", text)
    assert get_urls(load_settings()) == [HOOK, "mailto://anna:x@example.com?to=b@example.com,c@example.com"]


@pytest.mark.parametrize(
    "text",
    [
        TOKEN,
        f"[{{url: '{TOKEN}'}}]",
        f"[{{url: ['{TOKEN}']}}]",
        f"[{{url: '{HOOK}', secret: [{TOKEN}]}}]",
        f"[{{address: '{HOOK}'}}]",
        f"[{{secret: {TOKEN}}}]",
        f"[['{HOOK}']]",
        f"[{{url: '{HOOK}', refs: [[{TOKEN}]]}}]",
        f"{{'{HOOK}': 1}}",
        f"'https:///{TOKEN}'",
        f"'https://host:99999/{TOKEN}'",
        f"[{', '.join([repr(HOOK)] * (TARGETS_MAX + 1))}]",
    ],
)
def test_error_shows_the_location_but_no_secret(tmp_path: Path, text: str) -> None:
    with pytest.raises(UserError) as caught:
        load(tmp_path, f"notify: {text}")
    assert caught.value.message.startswith(f"{tmp_path}/c.yaml:1: `notify`: ")
    assert TOKEN not in caught.value.message


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{{coterie: 'slack://{TOKEN}/b'}}", "`pings.coterie`: a ping URL must start with https://"),
        (f"{{coterie: ['{HOOK}']}}", "`pings.coterie`: invalid URL"),
        (f"{{schedules: {{nightly: {TOKEN}}}}}", "`pings.schedules.nightly`: invalid URL"),
        (f"{{schedules: ['{HOOK}']}}", "`pings.schedules`: must be a map"),
        (
            f"{{schedules: {{nightly: '{HOOK}/{{worflow}}'}}}}",
            "unknown placeholder {worflow}; valid placeholders are workflow, ",
        ),
        (f"{{schedule: '{HOOK}'}}", "unknown setting `pings.schedule`; did you mean `pings.schedules`?"),
        (f"'{TOKEN}'", "`pings`: must be a map like"),
    ],
)
def test_pings_error_is_specific_and_shows_no_secret(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(UserError) as caught:
        load(tmp_path, f"pings: {text}")
    assert message in caught.value.message
    assert TOKEN not in caught.value.message


def test_parses_coterie_and_schedule_pings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = f"{{coterie: '{HOOK}', schedules: {{nightly: env:HC, '*': 'https://hc/{{workflow}}'}}}}"
    monkeypatch.setenv("HC", HOOK)
    pings = load(tmp_path, f"pings: {text}").pings
    assert pings.model_dump(mode="json") == {
        "coterie": "https://alerts.example.com:8443/…",
        "schedules": {"nightly": "env:HC", "*": "https://hc/…"},
    }
    coterie = pings.resolve_coterie_target()
    assert coterie is not None
    assert coterie.address == HOOK
    assert {name: target.address for name, target in pings.resolve_schedule_targets().items()} == {
        "nightly": HOOK,
        "*": "https://hc/{workflow}",
    }


@pytest.mark.slow
def test_config_command_redacts_urls(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "coterie").mkdir()
    (tmp_path / "coterie/coterie.yaml").write_text(
        f"notify: [{{url: '{HOOK}', secret: {TOKEN}}}, 'slack://{TOKEN}/b', 'file:/etc/coterie/hook']"
    )
    shown = "https://alerts.example.com:8443/… (signed), slack://…, file:/etc/coterie/hook"
    result = run_command(capsys, "config", "--current", "notify")
    assert result.lines[1].endswith(shown)
    assert TOKEN not in result.out + run_command(capsys, "config", "--current", "notify", "--json").out
    assert TOKEN not in repr(load_settings())
