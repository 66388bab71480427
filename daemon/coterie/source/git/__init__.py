"""Runs git, and reads repositories without their configuration, which could name programs to run."""
