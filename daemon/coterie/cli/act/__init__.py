"""`coterie act`, which accepts the command line of act."""
