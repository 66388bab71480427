"""Worker tasks: submission, queries, assignment to workers, and completion."""
