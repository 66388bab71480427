"""The rules for the options of a job's containers: its limits, and what must not lead out of an isolated job."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.runner.containers.engine import Engine, append_hints, find_error_line
from coterie.runner.containers.factory import validate_image_name
from coterie.runner.containers.rules import ContainerRules
from coterie.runner.containers.services import remove_fixed_ports
from coterie.runner.containers.spec import ContainerSpec
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.isolation import Level, ResourceLimits
from coterie.sandbox.workspace import Workspace

ENGINE = Engine("podman", True, "5", False, frozenset({"memory", "cpu", "pids"}))
LIMITS = ResourceLimits(cpus=2, memory=1 << 30, processes=100)


def rules(level: Level = "bwrap", limits: ResourceLimits = LIMITS) -> ContainerRules:
    return ContainerRules(ENGINE, "coterie-1-2.3.4", Workspace(Path("/nonexistent")), level, limits, network=True)


@pytest.mark.parametrize(
    ("asked", "memory", "cpus", "pids"),
    [
        ("", "1073741824", "2", "100"),
        ("--memory 64m --cpus 0.5 --pids-limit 20", "67108864", "0.5", "20"),
        ("-m 1.5kb --pids-limit=20", "1536", "2", "20"),
        ("--memory=512MiB --memory 8g --cpus 16 --pids-limit -1", "1073741824", "2", "100"),
        ("--memory much --cpus all --pids-limit 0", "1073741824", "2", "100"),
    ],
)
def test_a_container_may_have_lower_limits_than_its_job_and_no_higher(
    asked: str, memory: str, cpus: str, pids: str
) -> None:
    words = rules().build_enforced_options(rules().parse_options(asked))
    assert words == ["--stop-timeout", "0", "--memory", memory, "--cpus", cpus, "--pids-limit", pids]


def test_an_image_is_built_with_the_memory_and_the_network_of_the_job() -> None:
    assert rules().get_build_options() == ["--memory", "1073741824"]
    assert replace(rules(limits=ResourceLimits()), network=False).get_build_options() == ["--network", "none"]


def test_a_job_without_limits_sets_none() -> None:
    assert rules(limits=ResourceLimits()).build_enforced_options(["--memory", "64m"]) == ["--stop-timeout", "0"]


def test_two_isolated_jobs_can_give_their_containers_the_same_name() -> None:
    text = "--name db --name=db --health-cmd 'x --name y'"
    assert rules().parse_options(text) == ["--network-alias", "db", "--network-alias=db", "--health-cmd", "x --name y"]
    assert rules("host").parse_options(text)[:2] == ["--name", "db"]


@pytest.mark.parametrize(
    "option", ["--privileged", "--device=/dev/kvm", "--pid host", "-v /:/x", "-e HOME", "--net=host"]
)
def test_an_option_that_leads_out_of_an_isolated_job_is_refused(option: str) -> None:
    with pytest.raises(JobStepFailed, match="is not allowed here"):
        rules().parse_options(option)
    assert rules("host").parse_options(option) == option.split()


@pytest.mark.parametrize("volume", ["/etc:/x", "../..:/x", "~:/x:ro", "/var/run/docker.sock:/x"])
def test_a_folder_of_the_machine_is_no_volume_of_an_isolated_job(volume: str) -> None:
    with pytest.raises(JobStepFailed, match="is not allowed here"):
        rules().resolve_volume(volume)
    assert rules("host").resolve_volume(volume) == volume


@pytest.mark.parametrize("image", ["--volume=/:/x", "dir:/etc", "oci-archive:/x.tar", "", "a b"])
def test_an_image_is_neither_an_option_nor_a_file(image: str) -> None:
    with pytest.raises(JobStepFailed, match="is no name of a container image"):
        validate_image_name(image)


def test_in_a_network_of_its_own_a_job_has_the_ports_that_it_asks_for_whatever_is_free_here() -> None:
    asked = ("5432:5432", "127.0.0.1:8080:80/tcp", "6379", "53:53/udp", "0.0.0.0:81:81")
    spec, fixed = remove_fixed_ports(ContainerSpec("db", ports=asked))
    assert spec.ports == ("5432", "80", "6379", "53:53/udp", "0.0.0.0:81:81")
    assert fixed == {"5432": "5432", "80": "8080"}


@pytest.mark.parametrize(
    ("said", "advice"),
    [
        (
            "Error: listen tcp4 127.0.0.1:80: bind: address already in use",
            "job_network: own",
        ),
        ("Bind for 127.0.0.1:80 failed: port is already allocated", "job_network: own"),
        ("Error: netavark: No such file or directory (os error 2)", "apt install iptables"),
        ('Error: netavark: nftables error: unable to execute "nft": No such file', "apt install nftables"),
    ],
)
def test_an_error_of_the_engine_comes_with_what_to_do(said: str, advice: str) -> None:
    assert append_hints(said).startswith(said + "; ")
    assert advice in append_hints(said)
    assert append_hints("Error: no space left on device") == "Error: no space left on device"


def test_the_reason_of_a_failure_is_found_among_what_the_engine_says() -> None:
    reason = 'Error: invalid argument "many" for "--cpus" flag'
    assert find_error_line(["", reason, "See 'podman create --help'", ""]) == reason
    reason = "Error response from daemon: Bind for 127.0.0.1:80 failed: port is already allocated"
    assert find_error_line([reason, "Error: failed to start containers: 66cb82e08098"]) == reason
    assert not find_error_line([])
