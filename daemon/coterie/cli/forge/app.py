"""`coterie github app`: create a GitHub App for this machine."""

import os
import re
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import config_option, daemon_options, get_client
from coterie.cli.render.output import print_json, print_message
from coterie_protocols.errors import TryLater, UserError

if TYPE_CHECKING:
    from coterie.forge.credentials.app_manifest import CreatedApp
    from coterie.forge.hosts import Host
    from coterie.formats.documents import AppKeyHoldersDocument

KEY_FILE: Final = "github-app.pem"
SECRET_FILE: Final = "oauth-secret"
INSTALLATION_S_MAX: Final = 900.0
INSTALLATION_INTERVAL_S: Final = 2.0


@click.command("app", epilog="Example:  coterie github app acme")
@click.argument("organization", required=False)
@click.option("--runners", is_flag=True, help="Also let the App register self-hosted runners.")
@click.option("--sign-in", is_flag=True, help="Also let people sign in with the App, at the URL in `run_links`.")
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Loopback port for the browser  [default: any]")
@click.option("--give", metavar="MACHINE", help="Instead of creating an App, give this machine's key to another.")
@click.option("--withdraw", metavar="MACHINE", help="Make a machine stop using the key that it was given.")
@config_option
@daemon_options
def app(
    socket: Path | None,
    as_json: bool,
    organization: str | None,
    runners: bool,
    sign_in: bool,
    port: int,
    give: str | None,
    withdraw: str | None,
    config: Path | None,
) -> None:
    """Create a GitHub App for ORGANIZATION, or for your own account, and use it instead of a personal token.

    GitHub asks for confirmation in your browser, and then which repositories the App may access. Its key stays on this
    machine, unless an admin gives it to another one.
    """
    if give is None and withdraw is None:
        from coterie.forge.hosts import parse_host, parse_owner

        owner = parse_owner(organization, os.environ) if organization else None
        host = owner.host if owner else parse_host("", os.environ)
        created, key_file = _create_app(
            host, owner.name if owner else "", config, port, runners=runners, sign_in=sign_in
        )
        print_message(f"choose its repositories at {created.install_url}, and then run: coterie restart")
        if as_json:
            details = {"id": created.id, "key": str(key_file), "install_url": created.install_url}
            print_json({"schema": "coterie.github-app/1", **details})
        return
    if organization or runners or sign_in or port or None not in (give, withdraw):
        raise click.UsageError("pass --give or --withdraw alone")
    member = give or withdraw or ""
    request = {"member": member, "withdraw": give is None}
    document: AppKeyHoldersDocument = get_client(socket).post("/v1/github/app-key", request)
    if as_json:
        print_json(document)
    elif give is None:
        print_message(f"{member} stops using the key at its next start; to revoke the key, delete it on GitHub")
    else:
        print_message(f"gave the key to {member}; to use it, run there: coterie restart")


def set_up_app(location: str, socket: Path | None, config: Path | None) -> None:
    """Create an App that can migrate a repository, wait for its installation, and restart the daemon to use it.

    This continues with the machine's App if it has one, so it can be repeated.
    """
    import trio

    from coterie.cli.admin.detach import restart_daemon
    from coterie.forge.hosts import parse_host
    from coterie.settings.settings import load_settings

    get_client(socket).status()  # without a daemon, nothing could use the App
    server, full_name = _split_location(location)
    host, owner = parse_host(server, os.environ), full_name.partition("/")[0]
    if not load_settings(config).github.app_id:
        organization = owner if trio.run(_is_organization, host, owner) else ""
        if bound := trio.run(_list_bound_checks, host, full_name):
            print_message(
                "the App asks for write access to Administration, so that --move can change the rules that accept "
                f"{', '.join(map(repr, bound))} only from GitHub Actions; no job gets that access"
            )
        created, _ = _create_app(host, organization, config, 0, changes_rules=bool(bound))
        print_message(f"install it on {full_name} at {created.install_url}")
    trio.run(_wait_for_installation, host, full_name, config)
    print_message("restarting the daemon, so that it uses the App")
    restart_daemon(socket)


def _split_location(location: str) -> tuple[str, str]:
    """Return the server of a repository, which is empty for the default one, and its full name."""
    from coterie.source.git.repository_names import build_host_facts, derive_full_name

    if re.fullmatch(r"[\w-]+/[\w.-]+", location):
        return "", location
    if location.startswith("/"):
        raise UserError(f"{location} is not on GitHub", "give the repository's URL")
    url = location if "://" in location or "@" in location else f"https://{location}"
    return build_host_facts(url).server_url or "github.com", derive_full_name("/", url)


async def _is_organization(host: "Host", owner: str) -> bool:
    from coterie.forge.client.api import GitHubApi, http_client
    from coterie.forge.client.responses import ApiError
    from coterie.forge.hosts import detect_forge

    async with http_client() as http:
        if not (host := await detect_forge(host, http)).dialect.has_apps:
            raise UserError(f"{host.name} has no GitHub Apps", "use --with-token instead")
        try:
            return (await GitHubApi(host, None, http).get(f"/users/{owner}")).json_object().get("type") != "User"
        except ApiError as error:
            hint = "create the App with `coterie github app`, and repeat this command"
            raise UserError(f"cannot tell whether {owner} is an organization: {error.message}", hint) from None


async def _list_bound_checks(host: "Host", full_name: str) -> list[str]:
    """Return the required checks that only Actions may provide. Without a token, a private repository shows none."""
    from coterie.forge.branch_rules import fetch_branch_rules, identify_sources
    from coterie.forge.client.api import GitHubApi, http_client
    from coterie.forge.client.responses import ApiError
    from coterie.forge.credentials.tokens import find_token

    async with http_client() as http:
        api = GitHubApi(host, await find_token(host, os.environ), http)
        try:
            checks = await identify_sources(api, await fetch_branch_rules(api, full_name) or (), "")
        except ApiError as error:  # the plan reads the rules again, as the App
            print_message(f"cannot read the branch rules yet: {error.message}")
            return []
    return sorted({check.name for check in checks if check.source == "actions"})


async def _wait_for_installation(host: "Host", full_name: str, config: Path | None) -> None:
    import trio

    from coterie.forge.client.api import http_client
    from coterie.forge.client.responses import ApiError
    from coterie.forge.credentials.app_key import read_app_key
    from coterie.settings.settings import load_settings
    from coterie.system.wall_clock import unix_ms

    github = load_settings(config).github
    assert github.app_key is not None, "the settings require it with `app_id`"
    key = read_app_key(github.app_id, github.app_key, unix_ms, github.app_host)
    print_message(f"waiting until the App {key.id} is installed on {full_name}")
    async with http_client() as http:
        with trio.move_on_after(INSTALLATION_S_MAX):
            while True:
                try:
                    await key.get_installation(full_name, host, http)
                    return
                except ApiError as error:
                    if error.status != HTTPStatus.NOT_FOUND:
                        raise
                await trio.sleep(INSTALLATION_INTERVAL_S)
    raise TryLater(f"the App is not installed on {full_name}", "install it, and run the same command again")


def _create_app(
    host: "Host",
    organization: str,
    config: Path | None,
    port: int,
    *,
    runners: bool = False,
    sign_in: bool = False,
    changes_rules: bool = False,
) -> "tuple[CreatedApp, Path]":
    """Create an App and add it to the settings. Return it, and the file with its key."""
    import webbrowser

    import trio

    from coterie.forge.client.api import GitHubApi, http_client
    from coterie.forge.credentials.app_manifest import ManifestFlow
    from coterie.settings.editing import require_editable, set_settings
    from coterie.settings.run_links_setting import SIGN_IN_CALLBACK_PATH
    from coterie.settings.settings import find_settings_path, load_settings
    from coterie.system.disk import write_file_durably

    settings, path = load_settings(config), find_settings_path(config)
    if settings.github.app_id:
        raise UserError(f"this machine already uses the App {settings.github.app_id}", f"remove it from {path} first")
    if not os.access(settings.data_dir, os.W_OK):
        raise UserError(f"cannot store a key in {settings.data_dir}", "run `coterie up -d` first, as the same user")
    require_editable(path)
    if sign_in and not settings.run_links.allows_sign_in:
        hint = "run `coterie config set run_links.url https://ci.example.org` first"
        raise UserError("signing in needs a URL without a path", hint)
    callback_url = settings.run_links.url.lower() + SIGN_IN_CALLBACK_PATH if sign_in else ""

    def announce(url: str) -> None:
        print_message(f"open {url}; over SSH, forward that port first")
        if os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"):
            webbrowser.open(url)

    async def create() -> "CreatedApp":
        async with http_client() as http:
            api = GitHubApi(host, None, http)
            return await ManifestFlow(api, organization, runners, callback_url, changes_rules).run(port, announce)

    def store(name: str, text: str) -> Path:
        file, directory = settings.data_dir / name, settings.data_dir.stat()
        write_file_durably(file, text.encode())
        if os.geteuid() == 0:  # the service has a user of its own
            os.chown(file, directory.st_uid, directory.st_gid, follow_symlinks=False)
        return file

    created = trio.run(create)
    key_file = store(KEY_FILE, created.private_key)
    print_message(f"created the App {created.id}; its key is in {key_file}")
    set_settings(path, "github", {"app_id": created.id, "app_key": str(key_file), "app_host": host.web})
    if sign_in:
        secret_file = str(store(SECRET_FILE, created.client_secret))
        client = {"forge": host.web, "client_id": created.client_id, "client_secret_file": secret_file}
        set_settings(path, "run_links", {"sign_in": client})
    return created, key_file
