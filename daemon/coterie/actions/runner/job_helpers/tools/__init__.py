"""The tools that setup actions provide. Each module finds, downloads and prepares one of them."""
