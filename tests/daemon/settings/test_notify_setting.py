"""The setting `notify`: its forms, and that no list, log or error shows an address."""

from pathlib import Path

import pytest

from coterie.monitoring.notifications.result_changes import NotificationFilter
from coterie.settings.notify_setting import TARGETS_MAX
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


def load(folder: Path, text: str) -> Settings:
    (folder / "c.yaml").write_text(text)
    return load_settings(folder / "c.yaml")


def addresses(settings: Settings) -> list[str]:
    return [keys.url.get_secret_value() for keys in settings.notify]


def test_a_list_of_addresses_or_of_maps_or_one_alone(tmp_path: Path) -> None:
    settings = load(tmp_path, f"notify: ['{HOOK}', {{url: 'slack://a/b/c', secret: {TOKEN}}}, env:HOOK]")
    assert addresses(settings) == [HOOK, "slack://a/b/c", "env:HOOK"]
    assert addresses(load(tmp_path, f"notify: '{HOOK}'")) == [HOOK]


def test_a_target_may_be_for_some_runs_alone(tmp_path: Path) -> None:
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
def test_the_environment_has_them_one_after_the_other(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setenv("COTERIE_NOTIFY", text)
    assert addresses(load_settings()) == [HOOK, "mailto://anna:x@example.com?to=b@example.com,c@example.com"]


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
def test_an_error_names_the_place_and_no_secret(tmp_path: Path, text: str) -> None:
    with pytest.raises(UserError) as caught:
        load(tmp_path, f"notify: {text}")
    assert caught.value.message.startswith(f"{tmp_path}/c.yaml:1: `notify`: ")
    assert TOKEN not in caught.value.message


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (f"{{coterie: 'slack://{TOKEN}/b'}}", "`pings.coterie`: a ping is a request"),
        (f"{{coterie: ['{HOOK}']}}", "`pings.coterie`: there is no address"),
        (f"{{schedules: {{nightly: {TOKEN}}}}}", "`pings.schedules.nightly`: there is no address"),
        (f"{{schedules: ['{HOOK}']}}", "`pings.schedules`: must be a map"),
        (f"{{schedules: {{nightly: '{HOOK}/{{worflow}}'}}}}", "there is no {worflow}: places are workflow, "),
        (f"{{schedule: '{HOOK}'}}", "unknown setting `pings.schedule`; did you mean `pings.schedules`?"),
        (f"'{TOKEN}'", "`pings`: must be a map like"),
    ],
)
def test_an_error_in_pings_says_what_is_meant_and_no_secret(tmp_path: Path, text: str, complaint: str) -> None:
    with pytest.raises(UserError) as caught:
        load(tmp_path, f"pings: {text}")
    assert complaint in caught.value.message
    assert TOKEN not in caught.value.message


def test_pings_are_for_the_coterie_and_for_schedules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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
    assert {name: each.address for name, each in pings.resolve_schedule_targets().items()} == {
        "nightly": HOOK,
        "*": "https://hc/{workflow}",
    }


def test_config_shows_no_address(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "coterie").mkdir()
    (tmp_path / "coterie/coterie.yaml").write_text(
        f"notify: [{{url: '{HOOK}', secret: {TOKEN}}}, 'slack://{TOKEN}/b', 'file:/etc/coterie/hook']"
    )
    shown = "https://alerts.example.com:8443/… (signed), slack://…, file:/etc/coterie/hook"
    told = run_command(capsys, "config", "--current", "notify")
    assert told.lines[1].endswith(shown)
    assert TOKEN not in told.out + run_command(capsys, "config", "--current", "notify", "--json").out
    assert TOKEN not in repr(load_settings())
