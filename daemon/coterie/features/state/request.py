"""Asks the runner to save the job's state. As a program, it is the `coterie` command of a job container."""

import json
import os
import socket
import sys
from pathlib import Path

from coterie.system.locations import shorten_socket_path
from coterie_protocols.errors import TryLater, UserError

SOCKET_VARIABLE = "COTERIE_STATE_SOCKET"


def request_save() -> str:
    """Wait until the state is saved, and return the message for the log. Raise UserError on failure."""
    path = os.environ.get(SOCKET_VARIABLE)
    if not path:
        raise UserError(
            "there is no state to save here", "run this in a job, after a step with `uses: coterie/state@v1`"
        )
    try:
        with socket.socket(socket.AF_UNIX) as connection, shorten_socket_path(Path(path)) as address:
            connection.connect(address)
            with connection.makefile("rb") as stream:
                answer = json.load(stream)
    except (OSError, ValueError):
        raise TryLater("the runner did not confirm the save", "the job is probably being stopped") from None
    if "error" in answer:
        kind = TryLater if answer["is_temporary"] else UserError
        raise kind(f"the state was not saved: {answer['error']}", answer["hint"])
    return str(answer["message"])


def main() -> None:
    try:
        if sys.argv[1:] != ["state", "save"]:
            raise UserError("a container has only the command `coterie state save`", "run others outside the container")
        sys.stderr.write(f"{request_save()}\n")
    except UserError as error:
        sys.stderr.write(f"error: {error.message}\nhint: {error.hint}\n")
        sys.exit(error.exit_code)


if __name__ == "__main__":
    main()
