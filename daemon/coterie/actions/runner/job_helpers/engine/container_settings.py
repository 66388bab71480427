"""Restates the settings of a new container that Docker accepts, and that Podman would reject or misread."""

import json
import re
from typing import Any

from coterie.actions.runner.containers.podman_limits import SPLIT_HEALTH_CHECKS
from coterie.actions.runner.job_helpers.engine.podman_api import PodmanApi


def correct_settings(body: bytes, api: PodmanApi) -> bytes:
    """Return the body for a request to create or commit a container. Podman 4.3 rejects an empty one."""
    try:
        settings = json.loads(body or b"{}")
        if host := settings.get("HostConfig"):  # a commit has none
            _correct_host(host, api)
            _correct_health_check(settings.get("Healthcheck") or {}, api)
            _add_hostname_alias(settings)
    except (ValueError, TypeError, AttributeError, LookupError):  # Podman reports an invalid request
        return body
    return json.dumps(settings).encode()


def _add_hostname_alias(settings: dict[str, Any]) -> None:
    """Docker resolves the hostname of a container in the networks that a user has created."""
    endpoints = (settings.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}
    for network, endpoint in endpoints.items():
        if settings.get("Hostname") and endpoint and not re.fullmatch("default|bridge|host|none|container:.*", network):
            endpoint["Aliases"] = list(dict.fromkeys((*(endpoint.get("Aliases") or ()), settings["Hostname"])))


def _hide_tmpfs_options(text: str) -> str:
    """Append the options that Podman rejects to the size, which it does not check. The engine's hook separates them."""
    options = text.split(",")
    if not (hidden := [option for option in options if re.fullmatch(r"(uid|gid|nr_inodes)=\w+|noatime", option)]):
        return text
    size = next((option for option in options if option.startswith("size=")), "size=50%")  # the kernel's default
    return ",".join((";".join((size, *hidden)), *(option for option in options if option not in (size, *hidden))))


def _correct_health_check(check: dict[str, Any], api: PodmanApi) -> None:
    kind, *words = check.get("Test") or [""]
    if kind == "CMD" and " ".join(words).split() != words and SPLIT_HEALTH_CHECKS.may_affect(api.read_version()):
        check["Test"] = [json.dumps(words)]


def _correct_host(host: dict[str, Any], api: PodmanApi) -> None:
    if host.get("Tmpfs"):
        host["Tmpfs"] = {path: _hide_tmpfs_options(options) for path, options in host["Tmpfs"].items()}
    if host.get("IpcMode") == "host":
        host["ShmSize"] = 0  # Docker ignores it
    if (host.get("LogConfig") or {}).get("Type") == "local":
        host["LogConfig"]["Type"] = "json-file"
    if host.get("Links") and all(_is_redundant(link, host.get("NetworkMode", ""), api) for link in host["Links"]):
        host["Links"] = None


def _is_redundant(link: str, network: str, api: PodmanApi) -> bool:
    """Return whether Compose made the link for a service that the network already resolves by its name.

    Compose also adds the aliases SERVICE-NUMBER and PROJECT-SERVICE-NUMBER to each link, with -1 for `run`.
    """
    name, _, alias = link.partition(":")
    if not re.fullmatch(r"[\w.-]+", name, re.ASCII) or not (target := api.inspect(name)):
        return False
    service = (target["Config"]["Labels"] or {}).get("com.docker.compose.service")
    if not service or network not in target["NetworkSettings"].get("Networks", ()):
        return False
    return alias in (name, service) or re.fullmatch(rf"(.+[-_])?{re.escape(service)}[-_]-?\d+", alias) is not None
