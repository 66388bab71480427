"""People: what the users of a forge may do, and the actions that a member takes on their behalf."""
