"""The terminal side of debugging a paused job, for local runs and for jobs on other machines."""
