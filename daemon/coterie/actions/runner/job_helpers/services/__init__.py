"""The job's `systemctl` and `service`, which run the machine's services inside the sandbox, without systemd."""
