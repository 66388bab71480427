"""Gives the Docker client in a job's steps the user's plugins and, without a sandbox, the user's daemon.

The client looks for both in HOME, and a job has its own.
"""

import hashlib
import json
import os
import shlex
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from coterie.actions.runner.images.logins import get_user_docker_dir, read_client_settings
from coterie.actions.runner.job_helpers.buildx import BUILDX_COMMAND

_DAEMON_VARIABLES: Final = (
    "DOCKER_HOST",
    "DOCKER_TLS_VERIFY",
    "DOCKER_CERT_PATH",
    "DOCKER_API_VERSION",
    "CONTAINER_HOST",
)
_SYSTEM_PLUGIN_DIRS: Final = tuple(
    f"{prefix}/{directory}/docker/cli-plugins" for prefix in ("/usr/local", "/usr") for directory in ("lib", "libexec")
)
_COMPOSE: Final = "docker-compose"
_BUILDX: Final = "docker-buildx"
_METADATA: Final = (
    """[ "$1" != docker-cli-plugin-metadata ] || exec echo '{"SchemaVersion":"0.1.0","Vendor":"Coterie"}'"""
)
_AS_COMMAND: Final = f'{_METADATA}\nunset DOCKER_CLI_PLUGIN_ORIGINAL_CLI_COMMAND\n[ "$1" != %s ] || shift\n'
"""Lets a program that is not a plugin act as one."""
COMPOSE_VALUE_OPTIONS: Final = (
    *("-f", "--file", "-p", "--project-name", "--project-directory", "--profile", "--env-file"),
    *("--ansi", "--parallel", "--progress"),
)
"""The options before Compose's command that take a value."""
_EDIT_PORTS: Final = r"""
if [ -z "$COTERIE_RAW_PORTS" ]; then
    ports=$(COTERIE_RAW_PORTS=1 "$0" "$@") || exit
    [ -z "$ports" ] || printf '%%s\n' "$ports" | sed -E '%s'
    exit
fi
"""
"""Runs the script again, and fills in the address that Podman 4.3 omits for a port that is published on all."""
_PRINT_PORTS: Final = _EDIT_PORTS % r"s/(^| )(invalid IP)?:([1-9])/\10.0.0.0:\3/"
_PRINT_SERVICES: Final = _EDIT_PORTS % r's/"URL":""(,"TargetPort":[0-9]+,"PublishedPort":[1-9])/"URL":"0.0.0.0"\1/g'
_COMPOSE_SCRIPT: Final = f"""
export DOCKER_BUILDKIT=0 COMPOSE_BAKE=false
previous=
for word; do
    case $previous in {" | ".join(COMPOSE_VALUE_OPTIONS)}) previous=; continue ;; esac
    case $word in
        compose | -*) previous=$word ;;
        port) {_PRINT_PORTS} break ;;
        ps) {_PRINT_SERVICES} break ;;
        *) break ;;
    esac
done
"""
"""Keeps Compose from connecting to BuildKit itself, and corrects `docker compose port` and `ps --format json`."""
_FIND_ORIGINAL: Final = """
original=$(set -f; IFS=:; for directory in $PATH; do
    file=$directory/%s
    [ -f "$file" ] && [ -x "$file" ] && ! [ "$file" -ef "$0" ] && printf %%s "$file" && break
done)
"""
_DOCKER_SCRIPT: Final = """
case "$1 $2" in "image build" | "builder build" | "image load" | "image push" | "container port") shift ;; esac
if [ "$1" = build ] && [ -z "$DOCKER_HOST$DOCKER_CONTEXT" ] &&
    ! grep -qs '"currentContext"' "${DOCKER_CONFIG:-$HOME/.docker}/config.json"; then
    unset LD_LIBRARY_PATH
    %s
elif [ "$1" = load ]; then
    input= previous=
    for word; do
        case $previous,$word in -i,* | --input,*) input=$word ;; *,-i=* | *,--input=*) input=${word#*=} ;; esac
        previous=$word
    done
    if { [ -z "$input" ] || [ -f "$input" ]; } && command -v gzip >/dev/null; then
        gzip -dcf -- "${input:--}" | "$original" "$@" --input=
        exit
    fi
elif [ "$1" = push ]; then
    all= quiet= name= has_other=
    shift
    for word; do
        case $word in
            -a | --all-tags | --all-tags=true) all=1 ;;
            -q | --quiet) quiet=-q ;;
            -aq | -qa) all=1 quiet=-q ;;
            --disable-content-trust*) ;;
            -*) has_other=1 ;;
            *) has_other=$has_other$name name=${word#docker.io/} ;;
        esac
    done
    if [ -n "$all" ] && [ -z "$has_other" ]; then
        images=$("$original" images --format '{{.Repository}}:{{.Tag}}') || exit
        has_pushed=
        for image in $(echo "$images" | sort -u); do
            repository=${image%%:*}
            [ "${repository#docker.io/}" = "$name" ] && [ "${image##*:}" != "<none>" ] || continue
            "$original" push $quiet "$image" || exit
            has_pushed=1
        done
        [ -z "$has_pushed" ] || exit 0
    fi
    set -- push "$@"
elif [ "$1" = port ]; then
    %s
fi
"""
"""Gives `docker build` the options of Buildx unless a step has selected another daemon, decompresses the input of
`docker load`, which Podman 4.3 fails to do, pushes each tag for `--all-tags`, where Podman would push only `latest`,
and corrects `docker port`."""


def find_daemon_variables() -> dict[str, str]:
    """Return the variables that select the daemon of the user's client, even if a context selects it."""
    variables = {name: os.environ[name] for name in _DAEMON_VARIABLES if os.environ.get(name)}
    directory = get_user_docker_dir()
    context = os.environ.get("DOCKER_CONTEXT") or read_client_settings().get("currentContext")
    if "DOCKER_HOST" in variables or not isinstance(context, str):
        return variables
    key = hashlib.sha256(os.fsencode(context)).hexdigest()
    with suppress(OSError, ValueError, LookupError, TypeError):  # the default context has no file
        endpoint = json.loads((directory / "contexts/meta" / key / "meta.json").read_bytes())["Endpoints"]["docker"]
        variables["DOCKER_HOST"] = str(endpoint["Host"])
        if (certificates := directory / "contexts/tls" / key / "docker").is_dir():
            variables |= {"DOCKER_CERT_PATH": str(certificates), "DOCKER_TLS_VERIFY": "1"}
    return variables


def _find_user_plugins() -> dict[str, str]:
    """Return the real paths of the plugins that only this user has, by file name."""
    extra_dirs = read_client_settings().get("cliPluginsExtraDirs")
    directories = (
        *(map(str, extra_dirs) if isinstance(extra_dirs, list) else ()),
        get_user_docker_dir() / "cli-plugins",
    )
    files = (file for directory in reversed(directories) for file in Path(directory).glob("docker-*"))
    return {file.name: os.path.realpath(file) for file in files if os.path.isfile(file) and os.access(file, os.X_OK)}


def find_system_plugin(file_name: str) -> str | None:
    return shutil.which(file_name, path=":".join(_SYSTEM_PLUGIN_DIRS))


class DockerClient(NamedTuple):
    """The scripts that complete a job's client, by file name, and the user's files that they run.

    Plugins are scripts, because a step that installs another version would write through a link.
    """

    plugins: Mapping[str, str]
    commands: Mapping[str, str]
    user_files: tuple[str, ...]

    def install(self, home: Path, commands_dir: Path) -> None:
        """Write the scripts for a job. `commands_dir` precedes the original commands on its PATH."""
        _write_scripts(home / ".docker/cli-plugins", self.plugins)
        _write_scripts(commands_dir, self.commands)


def has_plugin(name: str, search_path: str, *, has_own_engine: bool) -> bool:
    """Return whether `docker NAME` works in a step."""
    file_name = f"docker-{name}"
    client = find_client(search_path, has_own_engine=has_own_engine)
    return file_name in client.plugins or find_system_plugin(file_name) is not None


def find_client(search_path: str, *, has_own_engine: bool) -> DockerClient:
    """Find the user's plugins, with Compose if it is only on the PATH, and adapt them to a job's own engine."""
    user_plugins, compose = _find_user_plugins(), shutil.which(_COMPOSE, path=search_path)
    plugins, commands = {name: _format_call(path) for name, path in user_plugins.items()}, dict[str, str]()
    if _COMPOSE not in plugins:
        if plugin := find_system_plugin(_COMPOSE):
            plugins[_COMPOSE] = _format_call(plugin)
        elif compose:
            plugins[_COMPOSE] = _AS_COMMAND % "compose" + _format_call(compose)
    if has_own_engine:
        plugins[_BUILDX] = _AS_COMMAND % "buildx" + f"unset LD_LIBRARY_PATH\n{_format_call(*BUILDX_COMMAND)}"
        commands["docker"] = _DOCKER_SCRIPT % (_format_call(*BUILDX_COMMAND), _PRINT_PORTS)
        if _COMPOSE in plugins:
            plugins[_COMPOSE] = _COMPOSE_SCRIPT + plugins[_COMPOSE]
        if compose:
            commands[_COMPOSE] = _COMPOSE_SCRIPT
    wrappers = {name: f'{_FIND_ORIGINAL % name}{script}\nexec "$original" "$@"' for name, script in commands.items()}
    return DockerClient(plugins, wrappers, tuple(user_plugins.values()))


def _write_scripts(directory: Path, scripts: Mapping[str, str]) -> None:
    for name, script in scripts.items():
        (file := directory / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8", errors="surrogateescape")
        file.chmod(0o755)


def _format_call(*command: str) -> str:
    return f'exec {shlex.join(command)} "$@"'
