"""The differential test against Consul: the same calls go to real Consul agents and to real mpreg nodes."""
