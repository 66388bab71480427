"""Watches git directories, and starts workflows for what is pushed to them. Runs no program that they configure."""
