"""The reuse of the results of identical jobs: the inputs of a job, and their current values on this machine."""
