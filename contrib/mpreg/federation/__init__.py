"""Protocols of the federation, by the deployment guide's names."""
