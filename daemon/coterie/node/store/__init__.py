"""Stores the clock's events and the address book in one SQLite file. Does not validate events."""
