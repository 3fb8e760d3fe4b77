"""What operators see of a federation: what is wrong anywhere, all pools, and where the time of a request went."""
