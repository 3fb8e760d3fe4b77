"""Support for the gateways and hubs of 0.4.0 and older."""
