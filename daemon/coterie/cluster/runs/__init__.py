"""Plans, submits and repeats runs of GitHub Actions files, and reads what their jobs left with the peers."""
