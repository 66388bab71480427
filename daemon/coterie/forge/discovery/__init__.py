"""Lists an owner's repositories, and finds their tagged workflows."""
