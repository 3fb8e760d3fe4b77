"""The balancer `cheapest` for mpreg."""

__version__ = "0.1.0"
