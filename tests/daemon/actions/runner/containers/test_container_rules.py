"""Tests the rules for container options: resource limits, and options that would escape the sandbox."""

import resource
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.containers.engine import Engine, NoEngine, append_hints, find_error_line
from coterie.actions.runner.containers.rules import ContainerRules
from coterie.actions.runner.containers.services import remove_fixed_ports
from coterie.actions.runner.containers.spec import ContainerSpec
from coterie.actions.runner.images.pulls import validate_image_name
from coterie.actions.runner.job_helpers.buildx.options import parse_options
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.gpu_pool import GpuAccess
from coterie.sandbox.isolation.isolation import Level, ResourceLimits
from coterie.sandbox.workspace import Workspace
from coterie.system.gpus import GpuDevice
from coterie.system.packages import format_package_command
from coterie.system.symlinks import resolve_links
from coterie_protocols.resources import Gpu

ENGINE = Engine("podman", True, "5", False, frozenset({"memory", "cpu", "pids"}))
LIMITS = ResourceLimits(cpus=2, memory=1 << 30, processes=100)


def make_rules(level: Level = "bwrap", limits: ResourceLimits = LIMITS) -> ContainerRules:
    return ContainerRules(ENGINE, "coterie-1-2.3.4", Workspace(Path("/nonexistent")), level, limits, network=True)


@pytest.mark.parametrize(
    ("options", "memory", "cpus", "pids"),
    [
        ("", "1073741824", "2", "100"),
        ("--memory 64m --cpus 0.5 --pids-limit 20", "67108864", "0.5", "20"),
        ("-m 1.5kb --pids-limit=20", "1536", "2", "20"),
        ("--memory=512MiB --memory 8g --cpus 16 --pids-limit -1", "1073741824", "2", "100"),
        ("--memory much --cpus all --pids-limit 0", "1073741824", "2", "100"),
    ],
)
def test_container_limits_are_capped_at_job_limits(options: str, memory: str, cpus: str, pids: str) -> None:
    arguments = make_rules().build_enforced_options(make_rules().parse_options(options))
    assert arguments == ["--stop-timeout", "0", "--memory", memory, "--cpus", cpus, "--pids-limit", pids]


def test_image_build_uses_job_memory_and_network_settings() -> None:
    assert make_rules().get_build_options() == ["--memory", "1073741824"]
    assert replace(make_rules(limits=ResourceLimits()), network=False).get_build_options() == ["--network", "none"]


@pytest.mark.parametrize("level", ["bwrap", "host"])
def test_gpus_option_stands_for_the_reserved_gpus(level: Level) -> None:
    nodes = ("/dev/dri/renderD129", "/dev/kfd")
    gpus = GpuAccess(nodes, (GpuDevice(Gpu("AMD GPU"), "amd", "1", nodes[:1]),))
    rules = replace(make_rules(level), gpus=gpus)
    assert rules.parse_options("--gpus all --init --gpus=2") == ["--init"]
    devices = [f"--device={node}" for node in nodes]
    assert rules.build_enforced_options()[-3:] == [*devices, "--env=ROCR_VISIBLE_DEVICES=0"]
    with pytest.raises(JobStepFailed, match="add the label `gpu`"):
        make_rules().parse_options("--gpus all")


def test_the_ulimit_of_a_build_is_capped_at_the_hard_limit() -> None:
    options = parse_options(["--ulimit", "nofile=64:99999999999", "."], print)
    assert f"--ulimit=nofile=64:{resource.getrlimit(resource.RLIMIT_NOFILE)[1]}" in options.podman_options


def test_a_job_without_limits_sets_none() -> None:
    assert make_rules(limits=ResourceLimits()).build_enforced_options(["--memory", "64m"]) == ["--stop-timeout", "0"]


def test_sandboxed_container_names_become_network_aliases() -> None:
    text = "--name db --name=db --health-cmd 'x --name y'"
    assert make_rules().parse_options(text) == [
        "--network-alias",
        "db",
        "--network-alias",
        "db",
        "--health-cmd",
        "x --name y",
    ]
    assert make_rules("host").parse_options(text)[:2] == ["--name", "db"]


@pytest.mark.parametrize(
    "option",
    [
        *("--privileged", "--device=/dev/kvm", "--pid host", "-v /:/x", "-e HOME", "--net=host", "--volume=..:/x"),
        *("--mount type=bind,src=/,dst=/x", "--mount type=tmpfs,type=bind,dst=/x", "--mount dst=/x"),
    ],
)
def test_sandboxed_job_rejects_unsafe_options(option: str) -> None:
    with pytest.raises(JobStepFailed, match="is not allowed because jobs are isolated"):
        make_rules().parse_options(option)
    assert make_rules("host").parse_options(option) == option.split()


def test_sandboxed_job_accepts_harmless_options() -> None:
    text = "--entrypoint '' --mount=type=tmpfs,destination=/data --restart always --memory-swap -1 -v db:/db --init"
    expected = ["--entrypoint", "", "--mount", "type=tmpfs,destination=/data", "-v", "coterie-1-2.3.4-db:/db", "--init"]
    assert make_rules().parse_options(text) == expected


@pytest.mark.parametrize("volume", ["/etc:/x", "../..:/x", "~:/x:ro", "/var/run/docker.sock:/x"])
def test_sandboxed_job_rejects_host_volumes(volume: str) -> None:
    with pytest.raises(JobStepFailed, match="is not allowed because jobs are isolated"):
        make_rules().resolve_volume(volume)
    assert make_rules("host").resolve_volume(volume) == volume


@pytest.mark.parametrize("image", ["--volume=/:/x", "dir:/etc", "oci-archive:/x.tar", "", "a b"])
def test_rejects_an_option_or_file_as_image_name(image: str) -> None:
    with pytest.raises(JobStepFailed, match="invalid container image name"):
        validate_image_name(image)


def test_private_network_maps_fixed_ports_to_free_host_ports() -> None:
    ports = ("5432:5432", "127.0.0.1:8080:80/tcp", "6379", "53:53/udp", "0.0.0.0:81:81")
    spec, fixed = remove_fixed_ports(ContainerSpec("db", ports=ports))
    assert spec.ports == ("5432", "80", "6379", "53:53/udp", "0.0.0.0:81:81")
    assert fixed == {"5432": "5432", "80": "8080"}


@pytest.mark.parametrize(
    ("error", "hint"),
    [
        (
            "Error: listen tcp4 127.0.0.1:80: bind: address already in use",
            "a separate network",
        ),
        ("Bind for 127.0.0.1:80 failed: port is already allocated", "a separate network"),
        ("Error: netavark: No such file or directory (os error 2)", "apt install iptables"),
        ('Error: netavark: nftables error: unable to execute "nft": No such file', "apt install nftables"),
    ],
)
def test_engine_errors_get_a_hint(error: str, hint: str) -> None:
    assert append_hints(error).startswith(error + "; ")
    assert hint in append_hints(error)
    assert append_hints("Error: no space left on device") == "Error: no space left on device"


def test_finds_the_error_line_in_engine_output() -> None:
    reason = 'Error: invalid argument "many" for "--cpus" flag'
    assert find_error_line(["", reason, "See 'podman create --help'", ""]) == reason
    reason = "Error response from daemon: Bind for 127.0.0.1:80 failed: port is already allocated"
    assert find_error_line([reason, "Error: failed to start containers: 66cb82e08098"]) == reason
    assert not find_error_line([])


def test_a_volume_is_not_created_through_a_link_that_appears_after_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root, outside = tmp_path / "job", tmp_path / "outside"
    root.mkdir()
    outside.mkdir()
    rules = replace(make_rules(), workspace=Workspace(root))
    rules.resolve_volume(f"{root}/plain/new:/data")
    assert (root / "plain/new").is_dir()

    def resolve_and_swap(path: Path) -> Path | None:
        resolved = resolve_links(path)
        if resolved == root / "swapped/new":  # as a service container can
            (root / "swapped").symlink_to(outside)
        return resolved

    monkeypatch.setattr("coterie.actions.runner.containers.rules.resolve_links", resolve_and_swap)
    with pytest.raises(JobStepFailed, match="cannot create"):
        rules.resolve_volume(f"{root}/swapped/new:/data")
    assert not list(outside.iterdir())


def test_the_hint_for_a_missing_engine_has_the_command_that_installs_one() -> None:
    assert f"`{format_package_command('podman')}`" in NoEngine.hint
