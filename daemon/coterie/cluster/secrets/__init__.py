"""Stores secrets, variables and environment rules: local ones in private files, and shared ones in the clock."""
