"""Administration of one machine: the systemd service, backups and local testnets."""
