"""The server for clients without a machine: run links, status badges and people who sign in with their forge."""
