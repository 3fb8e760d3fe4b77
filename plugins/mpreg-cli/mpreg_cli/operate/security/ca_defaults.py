"""File names and default lifetimes of a CA. Help imports this module, so it must not import `cryptography`."""

CA_CERT, CA_KEY = "ca.pem", "ca.key"
CA_DAYS, CERT_DAYS = 3650, 90
ISSUER = "issuer.pem"

CA, SECRETS, CONFIG = "ca", "secrets.yaml", "node.yaml"
"""In a directory of `mpreg init`: the CA's folder, the shared secrets in it, and each host's configuration."""
