"""Tests the sources of settings, their documented defaults, and validation errors."""

from pathlib import Path

import pytest
import yaml

from coterie.features.runners.scopes import RunnerConfig
from coterie.settings.reference import render_reference
from coterie.settings.settings import Settings, get_settings_model, load_settings
from coterie.system.locations import list_default_config_files
from coterie_protocols.errors import UserError
from coterie_protocols.policy import Policy

CONFIG = Path(__file__).resolve().parents[3] / "config"


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for key in ("CONFIG", *(name.upper() for name in get_settings_model().model_fields)):
        monkeypatch.delenv(f"COTERIE_{key}", raising=False)
    for key in ("STATE_DIRECTORY", "RUNTIME_DIRECTORY", "XDG_STATE_HOME", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(key, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))


def _write_config(directory: Path, text: str) -> Path:
    path = directory / "coterie.yaml"
    path.write_text(text, encoding="utf-8")
    return path


def _get_error(config: Path | None = None, **overrides: object) -> str:
    with pytest.raises(UserError) as caught:
        load_settings(config, overrides)
    return caught.value.message


def test_example_file_is_current() -> None:
    text = (CONFIG / "coterie.yaml").read_text(encoding="utf-8")
    assert text == render_reference(), "run: make generate"


def test_example_file_lists_every_setting_with_its_default() -> None:
    documented = yaml.safe_load((CONFIG / "coterie.yaml").read_text(encoding="utf-8"))
    assert list(documented) == list(get_settings_model().model_fields)
    assert load_settings(CONFIG / "coterie.yaml") == get_settings_model()()
    machine_dependent = {"data_dir", "socket", "name", "slots", "engine_steps", "engine_resources"}
    machine_dependent |= {"job_memory", "job_disk", "job_tool_cache", "machine_cpus", "machine_memory"}
    others = {
        "transfer_bytes_per_s_max",
        "action_mirrors",
        "action_cache",
        "public_network",
        "dns_server",
        "network_key",
        "skip_other_platforms",
        "volumes",
    }
    assert {key for key, value in documented.items() if value is None} == machine_dependent | others


def test_testnet_listens_only_on_loopback() -> None:
    settings = load_settings(CONFIG / "testnet.yaml")
    assert all(address.startswith("/ip4/127.0.0.1/") for address in settings.listen)
    assert not any((settings.uses_public_network(), settings.local_discovery, settings.port_mapping))
    assert settings.lease_s == 3.0
    assert settings.presence_interval_s < settings.lease_s


def test_options_override_the_environment_which_overrides_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = _write_config(tmp_path, "lease_s: 4\nsettle_s: 1\nslots: 3\nname: from-file\n")
    monkeypatch.setenv("COTERIE_LEASE_S", "5")
    monkeypatch.setenv("COTERIE_SLOTS", "7")
    settings = load_settings(path, {"slots": 9, "name": None})
    assert (settings.lease_s, settings.settle_s, settings.slots, settings.name) == (5.0, 1.0, 9, "from-file")


def test_lists_in_the_environment_are_separated_by_commas(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_LABELS", "GPU, big-disk,gpu")
    monkeypatch.setenv("COTERIE_LISTEN", "/ip4/127.0.0.1/tcp/0,/ip6/::1/tcp/0")
    settings = load_settings()
    assert settings.labels == ("gpu", "big-disk")
    assert settings.listen == ("/ip4/127.0.0.1/tcp/0", "/ip6/::1/tcp/0")


def test_user_config_takes_precedence_over_system_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / ".config" / "coterie").mkdir(parents=True)
    _write_config(tmp_path / ".config" / "coterie", "name: mine\n")
    assert load_settings().name == "mine"
    assert [str(path) for path in list_default_config_files({"XDG_CONFIG_HOME": "/x", "HOME": "/h"})] == [
        "/x/coterie/coterie.yaml",
        "/etc/coterie/coterie.yaml",
    ]
    monkeypatch.setenv("COTERIE_CONFIG", str(_write_config(tmp_path, "name: named\n")))
    assert load_settings().name == "named"
    assert load_settings(_write_config(tmp_path, "name: explicit\n")).name == "explicit"


def test_offered_labels_include_platform_and_runner_aliases() -> None:
    offered = Settings(labels=("gpu",)).list_offered_labels()
    assert offered[:2] == ("self-hosted", "linux")
    assert offered[-4:] == ("ubuntu-latest", "ubuntu-24.04", "ubuntu-22.04", "gpu")
    assert {"ubuntu-slim", "ubuntu-26.04"} <= set(offered)
    assert not any(label.startswith("ubuntu") for label in Settings(stands_in_for=()).list_offered_labels())


def test_skip_actions_accepts_patterns_as_typed_and_rejects_versions() -> None:
    assert Settings(skip_actions=(" Codecov/* ", "a/b/")).skip_actions == ("codecov/*", "a/b")
    with pytest.raises(ValueError, match="write codecov/codecov-action"):
        Settings(skip_actions=("codecov/codecov-action@v5",))


def test_arm_machine_offers_github_arm_labels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    assert "ubuntu-24.04-arm" not in Settings().list_offered_labels()
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    offered = Settings().list_offered_labels()
    assert {"arm64", "ubuntu-latest", "ubuntu-24.04", "ubuntu-24.04-arm", "ubuntu-22.04-arm"} <= set(offered)


def test_only_x64_labels_that_the_owner_has_set_are_explicit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    assert Settings(stands_in_for=Settings().stands_in_for).list_explicit_markers() == []
    assert Settings(labels=("gpu", "Ubuntu-Latest")).list_explicit_markers() == ["explicit:ubuntu-latest"]
    assert Settings(stands_in_for=("ubuntu-22.04",)).list_explicit_markers() == ["explicit:ubuntu-22.04"]
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    assert Settings(labels=("ubuntu-latest",)).list_explicit_markers() == []


def test_all_errors_are_reported_with_their_locations(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = _write_config(
        tmp_path, "leese_s: 3\nslots: many\nlisten:\n  - /ip4/127.0.0.1/tcp/0\n  - nonsense\nwhatever: 1\n"
    )
    monkeypatch.setenv("COTERIE_SETTLE_S", "-1")
    assert _get_error(path, grace_s="soon", inbox_max=True).splitlines() == [
        f"{path}:5: `listen`: invalid TCP or WebSocket address `nonsense`: "
        "expected a value like /ip4/192.0.2.7/tcp/7411 or .../ws",
        f"{path}:2: `slots`: must be a valid integer; got 'many'",
        "COTERIE_SETTLE_S: `settle_s`: must be greater than or equal to 0; got '-1'",
        "--grace-s: `grace_s`: must be a valid number; got 'soon'",
        "--inbox-max: `inbox_max`: must be a number, not a boolean",
        f"{path}:1: unknown setting `leese_s`; did you mean `lease_s`?",
        f"{path}:6: unknown setting `whatever`",
    ]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"- a\n- b\n", ":1: must be a mapping with one `key: value` per line"),
        (b"name: [\n", ":2:1: invalid YAML"),
        (b"\x00\xff\xfe\x01", ":1:2: the file is not valid UTF-8"),
        (b"name: a\n\nname: b\n", ":3: duplicate key `name`, first set on line 1"),
        (b"name: !!python/object:os.system x\n", ":1: invalid YAML"),
        (b"config: /x\n", ":1: unknown setting `config`"),
        (b"keep.days: 3\n", ":1: write `keep.days` on two lines"),
        (b"7: 1\n", ":1: unknown setting `7`"),
        (b"name: |\n  two\n  lines\n", ":1: `name`: "),
        (b"lease_s: .inf\n", ":1: `lease_s`: must be"),
        (b"job_network: none\n", ":1: `job_network`: must be true, false, own or shared; got 'none'"),
        *(
            (f"untrusted_reaches: ['{text}']\n".encode(), ":1: `untrusted_reaches")
            for text in ("http://db.lan", "db.lan:0", "10.0.0.256", "10.0.0.0/33", "localhost", "a; flush", "fe80::1%a")
        ),
        (b"shutdown: pause\n", ":1: `shutdown`: must be 'release' or 'finish'; got 'pause'"),
    ],
)
def test_invalid_file_gives_a_single_line_error(tmp_path: Path, text: bytes, expected: str) -> None:
    path = tmp_path / "coterie.yaml"
    path.write_bytes(text)
    message = _get_error(path)
    assert message.startswith(f"{path}{expected}")
    assert "\n" not in message


@pytest.mark.parametrize(("text", "network"), [("own", "own"), ("yes", True), ("0", False)])
def test_parses_job_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, network: object) -> None:
    assert load_settings(_write_config(tmp_path, f"job_network: {text}\n")).job_network == network
    monkeypatch.setenv("COTERIE_JOB_NETWORK", text)
    assert load_settings().job_network == network


def test_a_named_file_must_exist(tmp_path: Path) -> None:
    assert _get_error(tmp_path / "none.yaml") == f"cannot read {tmp_path}/none.yaml: No such file or directory"


def test_empty_file_gives_the_defaults(tmp_path: Path) -> None:
    assert load_settings(_write_config(tmp_path, "# nothing\n")) == get_settings_model()()


@pytest.mark.parametrize(
    "address",
    [
        "/ip4/1.2.3/tcp/1",
        "/ip4/1.2.3.4/udp/1/quic-v1",
        "/ip4/1.2.3.4/tcp/70000",
        "/dns4/a.example/tcp/1",
        "/ip6/x/tcp/1",
    ],
)
def test_rejects_invalid_listen_addresses(address: str) -> None:
    assert _get_error(listen=[address]).startswith("--listen: `listen`: ")


@pytest.mark.parametrize(
    ("listen", "setting", "expected"),
    [
        (["/ip4/127.0.0.1/tcp/0"], None, False),
        (["/ip4/127.0.0.1/tcp/0", "/ip6/::1/tcp/0"], None, False),
        (["/ip4/127.0.0.1/tcp/0", "/ip4/192.168.1.2/tcp/0"], None, True),
        (["/ip4/127.0.0.1/tcp/0"], True, True),
        (["/ip4/0.0.0.0/tcp/0"], False, False),
    ],
)
def test_loopback_peer_does_not_use_the_public_network_by_default(
    listen: list[str], setting: bool | None, expected: bool
) -> None:
    assert Settings(listen=tuple(listen), public_network=setting).uses_public_network() == expected


@pytest.mark.parametrize("address", ["/ip4/192.0.2.7/tcp/7411", "192.0.2.7", "/dnsaddr/example.org", "/p2p/12D3KooW"])
def test_bootstrap_address_requires_a_peer_id(address: str) -> None:
    assert "invalid peer address" in _get_error(bootstrap=address)


ED25519 = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
SECP256K1 = "16Uiu2HAmVtJinZ9c553rQFmtX7jnJRmdDpmr1FJh7NCRdzhykJYW"
RSA = "QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN"


@pytest.mark.parametrize("peer", [ED25519, SECP256K1, RSA])
def test_accepts_peer_ids_of_any_key_type(peer: str) -> None:
    settings = load_settings(None, {"blob_readers": peer, "deny": peer})
    assert settings.blob_readers == settings.deny == (peer,)
    for name in ("blob_readers", "deny"):
        assert "peer ID" in _get_error(**{name: peer[:-1]})
        assert "peer ID" in _get_error(**{name: f"{peer}1"})


@pytest.mark.parametrize("server", ["dns.example", "192.0.2.53:99999", "1.2.3", "[::1"])
def test_rejects_invalid_dns_servers(server: str) -> None:
    assert "dns_server" in _get_error(dns_server=server)


def test_dns_names_can_be_announced() -> None:
    assert load_settings(None, {"announce": "/dns4/a.example/tcp/1"}).announce == ("/dns4/a.example/tcp/1",)


def test_paths_become_absolute_and_a_socket_must_fit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    settings = load_settings(None, {"data_dir": "d", "socket": "~/s"})
    assert (settings.data_dir, settings.socket) == (tmp_path / "d", tmp_path / "s")
    (tmp_path / "link").symlink_to(tmp_path / "far" / "away")
    assert load_settings(None, {"data_dir": "link/../d"}).data_dir == tmp_path / "far" / "d"
    assert _get_error(lease_s=0).startswith("--lease: ")
    assert "the limit for a Unix socket path is 107" in _get_error(socket="/" + "x" * 120)


def test_settings_cannot_be_changed() -> None:
    with pytest.raises(ValueError, match="frozen"):
        Settings().name = "other"


def test_parses_engine_resources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = _write_config(tmp_path, "engine_resources: {cpu: 2, memory: 8GiB, licences: 1}\n")
    assert load_settings(path).engine_resources == {"cpu": 2.0, "memory": 8.0 * 1024**3, "licences": 1.0}
    monkeypatch.setenv("COTERIE_ENGINE_RESOURCES", "cpu=0.5, memory=512MB")
    assert load_settings(path).engine_resources == {"cpu": 0.5, "memory": 512e6}
    assert _get_error(engine_resources="cpu").endswith("must have the form cpu=4,memory=8GiB")
    assert _get_error(engine_resources={"cpu": "many"}).startswith("--engine-resources: `engine_resources`: ")


@pytest.mark.parametrize("address", ["collector:4318", "ftp://a.example", "http://", "http://a.example/?x=1"])
def test_validates_the_otel_endpoint(address: str) -> None:
    assert "invalid collector URL" in _get_error(otel_endpoint=address)
    assert load_settings(None, {"otel_endpoint": "http://127.0.0.1:4318/"}).otel_endpoint == "http://127.0.0.1:4318"


def test_parses_action_overrides(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = {"me/tool@v1": tmp_path, "you/it@a=b": Path("/b")}
    path = _write_config(tmp_path, f"action_overrides: {{me/tool@v1: {tmp_path}, you/it@a=b: /b}}\naction_url: ''\n")
    assert load_settings(path).action_overrides == expected
    monkeypatch.setenv("COTERIE_ACTION_OVERRIDES", f"me/tool@v1={tmp_path}, you/it@a=b=/b")
    assert load_settings().action_overrides == expected
    assert "expected owner/name@ref" in _get_error(action_overrides={"tool": "/b"})
    assert "expected a value like https://github.com" in _get_error(action_url="github.com")


def test_policy_errors_name_the_key_and_line(tmp_path: Path) -> None:
    lines = ["refs: [main]", "repositories: [acme/app]", "actionz: [x]", "labels: []", "actions: [a/b/c@v1]"]
    path = _write_config(tmp_path, "\n  ".join(["policy:", *lines]))
    assert _get_error(path).splitlines() == [
        f"{path}:3: `policy.repositories`: invalid repository `acme/app`: "
        "expected a host and path, like github.com/acme/app",
        f"{path}:2: `policy.refs`: ambiguous ref `main`: use refs/heads/main or refs/tags/main",
        f"{path}:6: `policy.actions`: invalid action `a/b/c@v1`: expected owner/name@ref, owner/name or owner/*",
        f"{path}:5: `policy.labels`: an empty list would allow nothing to run here; omit it to allow everything",
        f"{path}:4: unknown setting `policy.actionz`; did you mean `policy.actions`?",
    ]
    long = [f"github.com/{'x' * 80}/{number}" for number in range(50)]
    assert "an announcement holds at most 3072; shorten it with `*`" in _get_error(policy={"repositories": long})


def test_policy_values_are_normalized(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_POLICY", "{repositories: [GitHub.com/A/App.git, tool], actions: Acme/X, network: no}")
    assert load_settings().policy.to_policy() == Policy(
        repositories=("github.com/a/app", "tool"), actions=("acme/x@*",), network="none"
    )
    monkeypatch.setenv("COTERIE_POLICY", "refs")
    assert _get_error().startswith("COTERIE_POLICY: `policy`: must be a map like {refs: ")


def test_error_shortens_a_long_value() -> None:
    error = _get_error(labels=[f"label-{number}" for number in range(200)])
    assert error.startswith("--label: `labels`: must have at most 16 items, not 200; got ['label-0', ")
    assert len(error) < 200


def test_member_limits_accept_human_readable_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_POLICY", "{limits: {disk: 20GiB, running: 4}}")
    limits = load_settings().policy.limits
    assert (limits.disk, limits.queued, limits.running) == (20 * 1024**3, 2000, 4)
    monkeypatch.setenv("COTERIE_POLICY", "{limits: {disk: lots, runing: 1}}")
    assert _get_error().splitlines() == [
        "COTERIE_POLICY: `policy.limits.disk`: should be a size such as 512MB or 2GiB, not 'lots'",
        "COTERIE_POLICY: unknown setting `policy.limits.runing`; did you mean `policy.limits.running`?",
    ]


def test_parses_repository_owners(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(
        "github: {owners: [acme, 'https://git.example.org/team'], webhook: '127.0.0.1:8099'}"
    )
    assert load_settings(tmp_path / "a.yaml").github.owners == ("acme", "https://git.example.org/team")
    (tmp_path / "b.yaml").write_text("github:\n  owners: [acme/app]\n  webhook: example.org\n  interval: 5\n")
    with pytest.raises(UserError) as caught:
        load_settings(tmp_path / "b.yaml")
    message = caught.value.message
    assert "is a repository, not an owner" in message
    assert "invalid listen address" in message
    assert "did you mean `github.interval_s`?" in message


def test_runners_accept_a_short_form(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_GITHUB", "{runners: [acme, {owner: acme/app, label: gpu, max: 2, p2p: false}]}")
    runners = [keys.to_queue_settings() for keys in load_settings().github.runners]
    assert runners == [RunnerConfig("acme", "coterie", 10_000), RunnerConfig("acme/app", "gpu", 2, shares_slots=False)]
    monkeypatch.setenv("COTERIE_GITHUB", "{runners: acme}")
    assert [keys.owner for keys in load_settings().github.runners] == ["acme"]
    monkeypatch.setenv("COTERIE_GITHUB", "{runners: [{owner: a b, max: 0, labl: x}]}")
    message = _get_error()
    assert "`github.runners.owner`: invalid repository owner 'a b'" in message
    assert "`github.runners.max`: must be greater than or equal to 1" in message
    assert "did you mean `github.runners.label`?" in message


def test_dashboard_listens_only_on_loopback(tmp_path: Path) -> None:
    assert load_settings(_write_config(tmp_path, "")).dashboard.address == "127.0.0.1:7412"
    for host in ("127.0.0.1", "localhost", "[::1]"):
        assert (
            load_settings(_write_config(tmp_path, f"dashboard: {{address: '{host}:8000'}}\n")).dashboard.enabled
            is False
        )
    for address in ("0.0.0.0:7412", "192.0.2.7:7412", ""):
        assert "`ssh -L`" in _get_error(_write_config(tmp_path, f"dashboard: {{address: '{address}'}}\n"))
    assert "did you mean `dashboard.enabled`?" in _get_error(_write_config(tmp_path, "dashboard: {enable: true}\n"))


def test_non_loopback_metrics_require_tls(tmp_path: Path) -> None:
    for host in ("127.0.0.1", "[::1]", "localhost"):
        path = _write_config(tmp_path, f"metrics: {{address: '{host}:9411'}}\n")
        assert load_settings(path).metrics.address == f"{host}:9411"
    message = _get_error(_write_config(tmp_path, "metrics: {address: '0.0.0.0:9411'}\n"))
    assert "set `certificate` and `key` for TLS, or listen on 127.0.0.1" in message
    tls = "certificate: /a.pem, key: /a.key"
    assert load_settings(_write_config(tmp_path, f"metrics: {{address: '0.0.0.0:9411', {tls}}}\n")).metrics.key == Path(
        "/a.key"
    )
    assert "must be set together" in _get_error(
        _write_config(tmp_path, "metrics: {address: '127.0.0.1:1', key: /a.key}\n")
    )
    assert "`address` is required" in _get_error(_write_config(tmp_path, f"metrics: {{{tls}}}\n"))
    assert "did you mean `metrics.token_file`?" in _get_error(_write_config(tmp_path, "metrics: {token: abc}\n"))


def test_parses_retention_settings(tmp_path: Path) -> None:
    assert load_settings(_write_config(tmp_path, "")).keep.bytes_max(1000) == 200
    keep = load_settings(_write_config(tmp_path, "keep: {days: 7, disk: 50GiB}")).keep
    assert (keep.days, keep.bytes_max(1000)) == (7.0, 50 * 2**30)
    for written in ("keep: all", "keep: {days: null, disk: null}"):
        everything = load_settings(_write_config(tmp_path, written)).keep
        assert (everything.days, everything.bytes_max(1000)) == (None, None)
    assert "`keep.disk`: must be a percentage of the disk, like 20%, or a size, like 50GiB" in _get_error(
        keep={"disk": "x"}
    )
    assert "`keep.disk`: `101%` exceeds 100%" in _get_error(keep={"disk": "101%"})
    assert "`keep`: must be a map like {days: 30, disk: 20%}, or `all`" in _get_error(keep="some")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("name:\u00a0a\nslots: 1\n", "no-break space"),
        ("pause:\n\ton_battery: true\n", "tab"),
        ("```yaml\nslots: 1\n```\n", "Markdown"),
    ],
)
def test_a_pasted_file_gets_the_errors_of_a_workflow(tmp_path: Path, text: str, cause: str) -> None:
    path = tmp_path / "coterie.yaml"
    path.write_text(text)
    assert cause in _get_error(path).removeprefix(str(path))
