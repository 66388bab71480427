"""The client during and after a run: shows its progress, and delivers its output, its files and its changes."""
