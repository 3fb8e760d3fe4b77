"""Service registry: registered applications, their health checks, and the directory that hubs replicate."""
