"""TLS 1.3 contexts for clients and nodes."""

import os
import ssl
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from contextlib import suppress

from mpreg_core.errors import ConfigError
from mpreg_core.sockets import check_pem_sizes


def tls_context(ca_file: str, cert_file: str = "", key_file: str = "", crl_file: str = "") -> ssl.SSLContext:
    """Build the TLS 1.3 context for a client of hubs that use TLS.

    :param ca_file: the PEM file of the federation's CA.
    :param cert_file: a client certificate, for mutual TLS. With it, the client needs no token.
    :param key_file: its private key, without a passphrase. The default is `cert_file`.
    :param crl_file: the CA's revocation list. With it, the client refuses a hub whose certificate or CA is revoked.
    :returns: an `SSLContext` for the option `tls` of `Client`.
    :raises ConfigError: a file cannot be loaded.

    Example::

        secure = Client("hub-1:8084", tls=tls_context("ca.pem"))
    """
    context = context_of(ssl.PROTOCOL_TLS_CLIENT, cert_file, key_file or cert_file, ca_file)
    if crl_file:
        from mpreg_client.connection.revocation import refuse_revoked  # cryptography takes long to import

        try:
            refuse_revoked(context, crl_file)
        except (OSError, ValueError) as error:
            why = f"cannot load {crl_file} as a certificate revocation list: {_why(error, crl_file)}"
            raise ConfigError(why) from None
    return context


def https_context(ca_file: str, cert_file: str, key_file: str, crl_file: str) -> ssl.SSLContext:
    """Build the context for the HTTP API, which checks the host's name. Raises `ConfigError`.

    A reverse proxy may be in front of it. So TLS 1.2 is enough, and the CAs of `SSL_CERT_FILE` or the system count too.
    """
    context = tls_context(ca_file, cert_file, key_file, crl_file)
    context.minimum_version, context.check_hostname = ssl.TLSVersion.TLSv1_2, True
    with suppress(OSError):  # `ca_file` may be enough
        if others := os.environ.get("SSL_CERT_FILE"):
            context.load_verify_locations(others)
        else:
            context.load_default_certs()
    return context


def context_of(protocol: int, cert_file: str, key_file: str, ca_file: str | None) -> ssl.SSLContext:
    """A context for one side. Without `ca_file` it trusts nobody yet."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Every TLS 1.3 has this curve (RFC 8446, 9.1). With OpenSSL's whole list, a handshake takes three times as long.
    context.set_ecdh_curve("prime256v1")
    context.check_hostname = False  # hubs move; it is the name in the certificate that counts
    context.verify_mode = ssl.CERT_REQUIRED
    # Each certificate in `ca_file` is a trust anchor, also an intermediate CA. VERIFY_X509_STRICT would refuse the CA
    # of a plain `openssl req -x509`, which has no key usage.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        if ca_file is not None:
            check_pem_sizes(ca_file)
            context.load_verify_locations(ca_file)
    except (OSError, ssl.SSLError) as error:
        raise ConfigError(
            f"cannot load CA certificates from {ca_file}: {_why(error, ca_file or '')}", where="security.ca_file"
        ) from None
    if cert_file:
        try:
            check_pem_sizes(cert_file, key_file)
            context.load_cert_chain(cert_file, key_file, password=_no_password)
        except (OSError, ssl.SSLError, ValueError) as error:
            why = f"cannot load {cert_file} with the key {key_file}: {_why(error, cert_file, key_file)}"
            raise ConfigError(why, where="security.cert_file") from None
    return context


def _why(error: Exception, *files: str) -> str:
    """The reason why PEM files were not loaded. OpenSSL does not read what PowerShell's `>` writes."""
    for file in files:
        with suppress(OSError), open(file, "rb") as opened:
            if opened.read(2) in (BOM_UTF16_LE, BOM_UTF16_BE):
                return f"{file} is in UTF-16; save it as ASCII or UTF-8"
    return reason_of(error)


def _no_password() -> str:
    raise ValueError("the key is encrypted; use a key without a passphrase")


def reason_of(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return f"{error.reason or error}".lower().replace("_", " ")
    return (error.strerror or str(error)).lower() if isinstance(error, OSError) and error.errno else str(error)
