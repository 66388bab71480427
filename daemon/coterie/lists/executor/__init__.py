"""What the executors of commands and of maps share. They run in the sandbox of a pilot."""
