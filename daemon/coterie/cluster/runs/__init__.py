"""Plans, submits and reruns GitHub Actions workflows, and fetches job logs and step records from peers."""
