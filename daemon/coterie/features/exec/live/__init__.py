"""Shows one command's standard output while it runs. See the service `exec-stdout` in SPEC.md section 10.

The client's `follower` asks its daemon's `service`, which asks the machine that holds the claim, which reads the
`job_files`. All that is only a preview: `shown_output` compares it with the output that the run has accepted.
"""
