"""Notifications, pings, alert metrics and health checks."""
