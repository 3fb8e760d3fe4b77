"""Plugin discovery, validation and registry. Pluggy is never on the packet path."""
