"""Selects and installs the tools of setup actions, and those that are downloaded on demand."""
