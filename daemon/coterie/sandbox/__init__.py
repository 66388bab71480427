"""Process supervision and isolation for jobs and engine steps."""
