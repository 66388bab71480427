"""The process ID and user ID of the control socket client that is currently being served."""

import os
import pwd
from contextvars import ContextVar
from functools import lru_cache

PEER_PID: ContextVar[int] = ContextVar("coterie_control_peer_pid")
PEER_UID: ContextVar[int] = ContextVar("coterie_control_peer_uid")


def describe_peer_user() -> str:
    """Return the client's user as `UID:NAME`."""
    uid = PEER_UID.get(os.geteuid())
    return f"{uid}:{_look_up_user_name(uid)}"


@lru_cache(maxsize=16)
def _look_up_user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)
