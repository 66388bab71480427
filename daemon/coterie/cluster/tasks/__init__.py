"""Tasks for workers: submits, shows, hands out and ends them."""
