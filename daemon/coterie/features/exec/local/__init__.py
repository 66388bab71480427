"""What the client keeps on the user's machine. A delivery writes it, and the next submission reads it."""
