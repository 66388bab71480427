"""Archives, extracts and hashes a job's files."""
