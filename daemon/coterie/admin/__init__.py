"""Machine administration: the systemd service, backups and local testnets."""
