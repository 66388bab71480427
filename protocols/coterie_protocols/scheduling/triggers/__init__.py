"""Registered workflows, and the schedules and events that start them."""
