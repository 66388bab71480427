"""Starts the processes of jobs, behind the best walls that work here and within the limits of the settings."""
