"""Shows one command's standard output while it runs. See the service `exec-stdout` in SPEC.md section 10.

This is the daemons' side. A client asks its daemon's `service`, which asks the machine that holds the claim, which
reads the `job_files`. It is only a preview: the client compares it with the output that the run has accepted.
"""
