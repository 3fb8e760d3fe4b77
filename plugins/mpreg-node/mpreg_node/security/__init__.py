"""Authentication and encryption: JWT bearer tokens, TLS certificates, and the AEAD cipher of datagrams."""
