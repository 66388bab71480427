"""Parse and validate GitHub Actions files and plan their jobs. Scheduling jobs on peers happens elsewhere."""
