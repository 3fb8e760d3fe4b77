"""Tags that mpreg-consul writes, and that service discovery for Prometheus reads."""

CONSUL_PREFIX = "consul."
"""Prefix of the tags that hold the fields of a Consul registration which mpreg's own lacks."""

CONSUL_META_PREFIX = "consul.meta."
"""Prefix of the tags that hold the `Meta` of a Consul registration."""
