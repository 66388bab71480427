"""Finds and reads the JUnit reports that a job has written."""
