"""Flow control for large writes, which clients and nodes share."""
