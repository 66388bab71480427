"""Has a new service found or join a coterie, as the user as whom it will run."""

import json
import os
import subprocess
from pathlib import Path

from coterie.admin.install.place import ServicePlace
from coterie.app.founding import FOUNDING_FILE, IDENTITY_FILE, Founding, read_founding
from coterie.network.identity_file import load_identity
from coterie_protocols.clock.ops import Certificate, Join
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.membership.invitation import pasted_token_untrusted


def membership_of(place: ServicePlace) -> Founding | None:
    """The coterie of the service, if it has founded or joined one."""
    if not (place.data_dir / FOUNDING_FILE).exists():
        return None
    return read_founding(place.data_dir, load_identity(place.data_dir / IDENTITY_FILE))


def certificate_in(token: str) -> Certificate:
    """The certificate in an invitation. Raises UserError if the text holds none."""
    try:
        return pasted_token_untrusted(token).certificate
    except BadMessage as error:
        raise UserError(f"the invitation can't be used: {error}", "paste what `coterie invite` printed") from None


def is_used(founding: Founding, certificate: Certificate) -> bool:
    """Tells whether this machine has entered by an invitation, or waits to be let in by it.

    Raises UserError where it belongs to another coterie.
    """
    if not founding.is_let_in:
        own = founding.events[-1].ops[0]
        return isinstance(own, Join) and own.certificate.invite == certificate.invite
    if certificate.coterie != founding.coterie:
        raise UserError(
            f"the invitation is to another coterie; this machine belongs to {founding.coterie_name}",
            "leave that one, with its history and this machine's key: coterie service uninstall --purge",
        )
    return True


def enter(program: Path, place: ServicePlace, token: str | None, name: str) -> str:
    """Joins the coterie of an invitation, or founds one called `name`; tells in a few words what was done."""
    command = ["init", "--name", name] if token is None else ["join", "-"]
    account: dict[str, object] = {}
    if place.account is not None:
        environ = {"PATH": os.defpath, "HOME": str(place.data_dir), "LANG": "C.UTF-8"}
        account = {"user": place.account, "group": place.account, "extra_groups": (), "env": environ}
    ended = subprocess.run(  # type: ignore[call-overload]
        [program, *command, "--json", "--data-dir", place.data_dir],
        input=(token or "").encode(),
        capture_output=True,
        check=False,
        cwd="/",
        **account,
    )
    try:
        said = json.loads(ended.stderr if ended.returncode else ended.stdout)
    except ValueError:
        raise UserError(f"{program} {command[0]} failed:\n{ended.stderr.decode(errors='replace').strip()}") from None
    if ended.returncode:
        raise UserError(said["error"]["message"], said["error"]["hint"])
    return f"{'founded' if token is None else 'was invited to'} the coterie {said['coterie_name']}".rstrip()
