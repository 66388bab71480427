"""The images that replace the machine's system directories in a job. `images/` is about container images."""
