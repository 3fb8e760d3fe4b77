"""The registry: application clusters, their health, and what hubs tell of them."""
