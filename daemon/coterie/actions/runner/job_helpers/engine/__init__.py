"""The process that runs a job's own container engine, and supplies what Podman lacks inside a job."""
