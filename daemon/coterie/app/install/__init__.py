"""Installation of the daemon as a system or user systemd service. The daemon does not import this package."""
