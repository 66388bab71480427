"""Runs git, and reads repositories without their configuration, which could make git execute programs."""
