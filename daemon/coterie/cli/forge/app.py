"""`coterie github app`: create a GitHub App for this machine."""

import os
from pathlib import Path
from typing import Final

import click

from coterie.cli.options import config_option, daemon_options, get_client
from coterie.cli.render.output import print_json, print_message
from coterie_protocols.errors import UserError

KEY_FILE: Final = "github-app.pem"
SECRET_FILE: Final = "oauth-secret"


@click.command("app", epilog="Example:  coterie github app acme")
@click.argument("organization", required=False)
@click.option("--runners", is_flag=True, help="Also let the App register self-hosted runners.")
@click.option("--sign-in", is_flag=True, help="Also let people sign in with the App, at the URL in `run_links`.")
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Loopback port for the browser  [default: any]")
@click.option("--give", metavar="MEMBER", help="Instead of creating an App, give this machine's key to a member.")
@click.option("--withdraw", metavar="MEMBER", help="Make a member stop using the key that it was given.")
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
    machine, unless an admin gives it to another member.
    """
    if give is None and withdraw is None:
        _create_app(organization, runners, port, config, sign_in=sign_in, as_json=as_json)
        return
    if organization or runners or sign_in or port or None not in (give, withdraw):
        raise click.UsageError("pass --give or --withdraw alone")
    member = give or withdraw or ""
    document = get_client(socket).give_app_key(member, withdraw=give is None)
    if as_json:
        print_json(document)
    elif give is None:
        print_message(f"{member} stops using the key at its next start; to revoke the key, delete it on GitHub")
    else:
        print_message(f"gave the key to {member}; to use it, run there: coterie restart")


def _create_app(
    organization: str | None, runners: bool, port: int, config: Path | None, *, sign_in: bool, as_json: bool
) -> None:
    import webbrowser

    import trio

    from coterie.forge.api import GitHubApi, http_client
    from coterie.forge.app_manifest import CreatedApp, ManifestFlow
    from coterie.forge.hosts import parse_host, parse_owner
    from coterie.settings.editing import set_settings
    from coterie.settings.http_settings import SIGN_IN_CALLBACK_PATH
    from coterie.settings.settings import find_settings_path, load_settings
    from coterie.system.disk import write_file_durably

    settings, path = load_settings(config), find_settings_path(config)
    if settings.github.app_id:
        raise UserError(f"this machine already uses the App {settings.github.app_id}", f"remove it from {path} first")
    if not os.access(settings.data_dir, os.W_OK):
        raise UserError(f"cannot store a key in {settings.data_dir}", "run `coterie up -d` first, as the same user")
    if sign_in and not settings.run_links.allows_sign_in:
        hint = "run `coterie config set run_links.url https://ci.example.org` first"
        raise UserError("signing in needs a URL without a path", hint)
    callback_url = settings.run_links.url.lower() + SIGN_IN_CALLBACK_PATH if sign_in else ""
    owner = parse_owner(organization, os.environ) if organization else None
    host = owner.host if owner else parse_host("", os.environ)

    def announce(url: str) -> None:
        print_message(f"open {url}; over SSH, forward that port first")
        if os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"):
            webbrowser.open(url)

    async def create() -> CreatedApp:
        async with http_client() as http:
            api = GitHubApi(host, None, http)
            return await ManifestFlow(api, owner.name if owner else "", runners, callback_url).run(port, announce)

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
    print_message(f"choose its repositories at {created.install_url}, and then run: coterie restart")
    if as_json:
        document = {"id": created.id, "key": str(key_file), "install_url": created.install_url}
        print_json({"schema": "coterie.github-app/1", **document})
