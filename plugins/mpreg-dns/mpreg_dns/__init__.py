"""mpreg plugin: an authoritative DNS server for the service catalog."""

__version__ = "0.6.0"
