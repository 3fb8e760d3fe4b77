"""Plugin discovery, validation and registry, and each pool's strategies. Pluggy is never on the packet path."""
