"""Installs the daemon as a systemd service, of the machine or of one user. The daemon does not import this."""
