"""Runs `git` non-interactively, with the job's configuration and the credentials of a checkout.

Source: actions/checkout, src/{git-auth-helper,url-helper}.ts; docs.github.com, "GitHub's SSH key fingerprints".
"""

import atexit
import base64
import os
import re
import shlex
import subprocess
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit
from uuid import uuid4

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.retries import RETRY_DELAYS_S, is_temporary_failure
from coterie_protocols.errors import UserError

_SHA256_CHARS: Final = 64
LFS_URL_VARIABLE: Final = "COTERIE_LFS_URL"
"""The Git LFS endpoint of the run's repository, if git-lfs cannot reach the job's gateway as a proxy."""
_NO_PROMPT_ENV = {"GIT_TERMINAL_PROMPT": "0", "GCM_INTERACTIVE": "Never", "GIT_ASKPASS": "", "SSH_ASKPASS": "true"}
"""An empty GIT_ASKPASS disables all askpass programs. Git LFS would retry forever with a program's empty answer."""
_SSH_FRAME: Final = re.compile(r"^@+\s+|(?<= )@(?=\r?$)", re.M)
"""The frame around a warning of ssh, which would be all that a one-line summary shows."""


@dataclass(frozen=True, slots=True)
class Git:
    """Runs Git commands in a directory."""

    directory: Path

    def run(self, *arguments: str, stdin: str | bytes = "", env: dict[str, str] | None = None) -> str:
        """Run git and return its output. Raise UserError with git's error message on failure."""
        command = ["git", "-C", str(self.directory), *arguments]
        env = {**os.environ, **_NO_PROMPT_ENV, **(env or {})}
        process = subprocess.run(command, input=os.fsencode(stdin), capture_output=True, env=env, check=False)
        if process.returncode != 0:
            message = _SSH_FRAME.sub("", os.fsdecode(process.stderr)).strip() or f"exit code {process.returncode}"
            raise UserError(f"git {arguments[0]} failed: {message}")
        return os.fsdecode(process.stdout)

    def download(self, *arguments: str, stdin: str = "", env: dict[str, str] | None = None) -> str:
        """Like `run`, but repeat the command if the server fails temporarily."""
        for delay_s in RETRY_DELAYS_S:
            try:
                return self.run(*arguments, stdin=stdin, env=env)
            except UserError as error:
                if not is_temporary_failure(error.message):
                    raise
                log_line(f"Trying again in {delay_s:g} s, because {error.message}")
            time.sleep(delay_s)
        return self.run(*arguments, stdin=stdin, env=env)

    def query(self, *arguments: str) -> str:
        """Return the first line of git's output, or "" if the command fails."""
        try:
            return self.run(*arguments).partition("\n")[0]
        except UserError:
            return ""


def is_sha256(commit: str) -> bool:
    return len(commit) == _SHA256_CHARS


def build_init_options(commit: str) -> list[str]:
    """Return the options with which `git init` creates a repository that has the object format of `commit`."""
    # Pass the option only for SHA-256, which is rare, because older versions of Git do not support it.
    return ["--object-format=sha256"] if is_sha256(commit) else []


def read_git_version() -> tuple[int, ...]:
    """Return git's major and minor version, or nothing if it does not run."""
    return tuple(map(int, re.findall(r"\d+", Git(Path("/")).query("version"))[:2]))


TOKEN_VARIABLE: Final = "COTERIE_CHECKOUT_TOKEN"
_HEADER_PLACEHOLDER: Final = "AUTHORIZATION: basic ***"
KEY_VARIABLE: Final = "COTERIE_CHECKOUT_SSH_KEY"
GITHUB_HOST_KEY: Final = "github.com ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"


def to_ssh_url(url: str, user: str) -> str:
    """Return the repository's SSH URL if an SSH key was supplied, otherwise `url`."""
    parts = urlsplit(url)
    if not os.environ.get(KEY_VARIABLE) or parts.scheme not in ("http", "https"):
        return url
    return f"{user}@{parts.hostname}:{parts.path.strip('/').removesuffix('.git')}.git"


def explain_hidden_origin(url: str) -> str:
    """Return why the job cannot fetch from `url` if it is a directory that does not exist here, or an empty string."""
    path = unquote(urlsplit(url).path) if url.startswith("file://") else url
    if not os.path.isabs(path) or os.path.exists(path) or os.path.exists(f"{path}.git"):
        return ""
    return (
        f"the job cannot see origin ({path}). If the directory exists, run `coterie repository add` for it, or list it "
        "in the setting isolation_shows"
    )


def explain_denied_access(message: str) -> str:
    """Return git's error `message`, with advice if it says that the server wants other credentials."""
    if not re.search(r"could not read Username|Authentication failed|repository '.*' not found", message):
        return message
    return (
        f"{message.rstrip('.')}. The repository is private or does not exist. Checkouts do not use this machine's Git "
        "credentials, and `github.token` reads no other private repository: pass a secret as `token` or `ssh-key`"
    )


def configure_ssh_key(git: Git, hosts: str, strict: bool, persist: bool) -> None:
    """Configure git to use the SSH key, if one was supplied. With `persist`, later steps also use the key.

    `hosts` holds additional known_hosts lines.
    """
    key = os.environ.pop(KEY_VARIABLE, "")
    if not key:
        return
    key_file = Path(os.environ["RUNNER_TEMP"]) / uuid4().hex
    with open(os.open(key_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(key.strip() + "\n")
    hosts_file = key_file.with_name(f"{key_file.name}_known_hosts")
    user_file = Path.home() / ".ssh" / "known_hosts"  # an earlier step may have run ssh-keyscan
    user_hosts = user_file.read_text(errors="replace") if user_file.is_file() else ""
    hosts_file.write_text(f"{user_hosts}\n{hosts}\n{GITHUB_HOST_KEY}\n")
    checks = ("-o", "StrictHostKeyChecking=yes", "-o", "CheckHostIP=no") if strict else ()
    command = shlex.join(("ssh", "-i", str(key_file), *checks, "-o", f"UserKnownHostsFile={hosts_file}"))
    os.environ["GIT_SSH_COMMAND"] = command
    if persist:
        git.run("config", "core.sshCommand", command)
    else:
        atexit.register(key_file.unlink, missing_ok=True)  # a helper process makes one checkout


def configure_token(git: Git, url: str) -> None:
    """Configure git to send the token only to the repository's server.

    Command lines are visible to all users, so git receives a placeholder that is then replaced in the config file.
    """
    if header := _build_header(url):
        git.run("config", _format_header_key(url), _HEADER_PLACEHOLDER)
        config = git.directory / ".git" / "config"
        if not config.exists():  # a submodule
            config = git.directory / git.query("rev-parse", "--git-path", "config")
        config.write_bytes(config.read_bytes().replace(_HEADER_PLACEHOLDER.encode(), header.encode()))


def _build_header(url: str) -> str:
    token = os.environ.get(TOKEN_VARIABLE, "")
    if not token or urlsplit(url).scheme not in ("https", "http"):
        return ""
    return f"AUTHORIZATION: basic {base64.b64encode(f'x-access-token:{token}'.encode()).decode()}"


def _list_ssh_rewrites(git: Git) -> list[tuple[str, str]]:
    """Return the setting that makes submodules on the server of `origin` use its protocol, and so the token."""
    parts = urlsplit(git.query("config", "--get", "remote.origin.url"))
    is_http = parts.scheme in ("https", "http")
    return [(f"url.{parts.scheme}://{parts.netloc}/.insteadOf", f"git@{parts.hostname}:")] if is_http else []


@contextmanager
def authorize_submodules(git: Git) -> Generator[None]:
    """Make the commands in the block use the credentials of `git`, which its submodules do not inherit."""
    url, count = git.query("ls-remote", "--get-url", "origin"), int(os.environ.get("GIT_CONFIG_COUNT") or 0)
    settings = _list_ssh_rewrites(git)
    if header := _build_header(url):
        settings.append((_format_header_key(url), header))
    for index, (key, value) in enumerate(settings, count):
        os.environ.update({f"GIT_CONFIG_KEY_{index}": key, f"GIT_CONFIG_VALUE_{index}": value})
    os.environ["GIT_CONFIG_COUNT"] = str(count + len(settings))
    try:
        yield
    finally:
        os.environ["GIT_CONFIG_COUNT"] = str(count)


def list_submodules(git: Git) -> list[Git]:
    """Return the submodules that are checked out, at any depth."""
    paths = git.run("submodule", "foreach", "--quiet", "--recursive", 'printf "%s\\0" "$displaypath"')
    return [Git(git.directory / path) for path in paths.split("\0")[:-1]]


def copy_credentials_to_submodules(git: Git) -> None:
    """Save the credentials of `git` in its submodules."""
    url, ssh_command = git.query("ls-remote", "--get-url", "origin"), git.query("config", "--local", "core.sshCommand")
    settings = [("core.sshCommand", ssh_command)] if ssh_command else _list_ssh_rewrites(git)
    modules = list_submodules(git) if settings or _build_header(url) else []
    for module in modules:
        configure_token(module, url)
        for key, value in settings:
            module.run("config", key, value)


def remove_token(git: Git, url: str) -> None:
    """Remove the token from the repository's configuration, so that later steps cannot read it."""
    git.query("config", "--unset-all", _format_header_key(url))


def _format_header_key(url: str) -> str:
    parts = urlsplit(url)
    return f"http.{parts.scheme}://{parts.netloc}/.extraheader"
