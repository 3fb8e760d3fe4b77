"""mpreg plugin: serves the discovery part of Consul's HTTP API."""

__version__ = "0.6.0"
