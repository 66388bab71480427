"""Storage of executions in a SQLite file. Contains no scheduling logic."""
