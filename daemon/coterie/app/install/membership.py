"""Creates or joins a coterie for a new service, as the user that the service runs as."""

import json
import os
import subprocess
from pathlib import Path

from coterie.app.init_and_join import IDENTITY_FILE, MEMBERSHIP_FILE, MembershipRecord, read_membership
from coterie.app.install.paths import ServicePaths
from coterie.node.network.identity_file import load_identity
from coterie_protocols.clock.ops import Certificate, Join
from coterie_protocols.errors import UserError


def read_service_membership(paths: ServicePaths) -> MembershipRecord | None:
    """Return the service's membership record, or None if it has not created or joined a coterie."""
    if not (paths.data_dir / MEMBERSHIP_FILE).exists():
        return None
    return read_membership(paths.data_dir, load_identity(paths.data_dir / IDENTITY_FILE))


def is_invitation_used(membership: MembershipRecord, certificate: Certificate) -> bool:
    """Return whether this machine has already joined the invitation's coterie, or is joining with this invitation.

    Raise UserError if the machine belongs to another coterie.
    """
    if not membership.is_admitted:
        entry_op = membership.events[-1].ops[0]
        return isinstance(entry_op, Join) and entry_op.certificate.invite == certificate.invite
    if certificate.coterie != membership.coterie:
        raise UserError(
            f"the invitation is for another coterie; this machine belongs to {membership.coterie_name}",
            "to leave it and delete its history and this machine's key, run: coterie service uninstall --purge",
        )
    return True


def create_or_join(program: Path, paths: ServicePaths, token: str | None, name: str) -> str:
    """Join with `token`, or create a coterie called `name` if there is no token. Return a short summary."""
    command = ["init", "--name", name] if token is None else ["join", "-"]
    account: dict[str, object] = {}
    if paths.account is not None:
        environ = {"PATH": os.defpath, "HOME": str(paths.data_dir), "LANG": "C.UTF-8"}
        account = {"user": paths.account, "group": paths.account, "extra_groups": (), "env": environ}
    process = subprocess.run(  # type: ignore[call-overload]
        [program, *command, "--json", "--data-dir", paths.data_dir],
        input=(token or "").encode(),
        capture_output=True,
        check=False,
        cwd="/",
        **account,
    )
    try:
        output = json.loads(process.stderr if process.returncode else process.stdout)
    except ValueError:
        raise UserError(f"{program} {command[0]} failed:\n{process.stderr.decode(errors='replace').strip()}") from None
    if process.returncode:
        raise UserError(output["error"]["message"], output["error"]["hint"])
    return f"{'created' if token is None else 'accepted the invitation to'} coterie {output['coterie_name']}".rstrip()
