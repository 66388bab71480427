"""The files and processes of a try, inside the sandbox of a command or a map."""
