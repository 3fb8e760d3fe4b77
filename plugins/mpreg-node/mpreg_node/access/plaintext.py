"""The refusal of a caller on another machine that has come without TLS. All ports use the same words."""


def plaintext_refusal(*, has_tls: bool) -> str:
    """Say what to do. A node that `has_tls` offers it on the same port."""
    remedy = "connect with TLS" if has_tls else "give this node a certificate, and set security.tls_enabled"
    return (
        f"expected TLS from another machine, got plain text: {remedy}; "
        "on a network that is encrypted by other means, set security.network_is_encrypted"
    )
