"""How long an orderly stop may take. Each limit contains the previous ones. systemd's units have the last."""

from typing import Final

STATE_GRACE_S: Final = 60.0
"""From SIGTERM to SIGKILL, for a command whose state is saved after it has exited."""
STOP_SAVE_S_MAX: Final = 20.0
"""For the save before the signal. The second save has as much, and whatever time the command has left unused."""
JOB_STOP_S_MAX: Final = STATE_GRACE_S + 2 * STOP_SAVE_S_MAX
DAEMON_STOP_S_MAX: Final = JOB_STOP_S_MAX + 20.0
