"""What an error of the network says of the peer, and to a person."""

import errno
import socket
import ssl

import pytest

from mpreg_core.errors import ForbiddenError
from mpreg_core.sockets.errors import certificate_trouble, evidence_of, reason_of


def tls(reason=None, verify_code=None):
    """An error as OpenSSL makes it."""
    error = ssl.SSLError(1, "text") if verify_code is None else ssl.SSLCertVerificationError(1, "text")
    error.reason = reason
    error.verify_code, error.verify_message = verify_code, "odd"
    return error


@pytest.mark.parametrize(
    ("error", "evidence", "words"),
    [
        (ConnectionRefusedError(errno.ECONNREFUSED, "x"), "refused", "connection refused"),
        (ConnectionResetError(errno.ECONNRESET, "x"), "reset", "connection reset by peer"),
        (OSError(errno.EHOSTUNREACH, "x"), "unreachable", "no route to host"),
        (OSError(errno.EMFILE, "x"), None, "too many open files"),  # this host's own trouble
        (TimeoutError(), "unreachable", "no answer in time"),
        (socket.gaierror(socket.EAI_NONAME, "unknown"), None, "the host name does not resolve (unknown)"),
        (tls("WRONG_VERSION_NUMBER"), None, "no TLS connection (wrong version number)"),
        (OSError(), None, "it was closed"),
        (ValueError("no port"), None, "no port"),
    ],
)
def test_an_error_is_evidence_only_if_it_is_about_the_peer_and_a_person_reads_why(error, evidence, words):
    assert (evidence_of(error), reason_of(error)) == (evidence, words)


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (ForbiddenError("that of a client"), "that of a client"),
        (tls(verify_code=10), "its certificate has expired"),
        (tls(verify_code=19), "another authority or key signed its certificate"),
        (tls(verify_code=99), "its certificate is refused: odd"),
        (tls("TLSV1_ALERT_UNKNOWN_CA"), "it refuses our certificate: unknown ca"),
        (tls("SSLV3_ALERT_CERTIFICATE_EXPIRED"), "it refuses our certificate: certificate expired"),
        (tls("PEER_DID_NOT_RETURN_A_CERTIFICATE"), "it shows no certificate"),
        (tls("WRONG_VERSION_NUMBER"), ""),
        (OSError(), ""),
    ],
)
def test_what_is_wrong_about_a_certificate(error, words):
    assert certificate_trouble(error) == words
