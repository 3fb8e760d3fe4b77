"""The host of balancer plugins: which one a service has, what it sees, and what replaces it if it fails."""
