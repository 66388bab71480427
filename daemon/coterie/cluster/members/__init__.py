"""Removes members and changes their roles for the user, and tells what a removed one still knows."""
