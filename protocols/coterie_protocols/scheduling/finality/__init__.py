"""What the voters decide, and how their decisions apply to runs and to the events of repositories."""
