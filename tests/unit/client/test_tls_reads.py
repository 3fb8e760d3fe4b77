"""A read of a TLS socket takes whole records, and leaves the socket readable if it leaves any."""

import select
import socket
import ssl
from contextlib import suppress

import pytest
from certificates import files

from mpreg_client.connection.tls import context_of, tls_context
from mpreg_core.sockets import WOULD_BLOCK, receive
from mpreg_core.sockets.secure import RECORD_BYTES_MAX

__all__ = ["files"]

SIZE = 4 * RECORD_BYTES_MAX


class Counting(ssl.SSLSocket):
    reads = 0

    def recv(self, *arguments):
        self.reads += 1
        return super().recv(*arguments)


@pytest.fixture
def pair(files):
    """A writer and a reader."""
    one, two = socket.socketpair()
    one.setblocking(False)
    two.setblocking(False)
    serving = context_of(ssl.PROTOCOL_TLS_SERVER, *files.node(), files.ca)
    serving.sslsocket_class = Counting
    with (
        tls_context(files.ca, *files.node()).wrap_socket(one, do_handshake_on_connect=False) as writer,
        serving.wrap_socket(two, server_side=True, do_handshake_on_connect=False) as reader,
    ):
        for side in (writer, reader) * 2:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        yield writer, reader


@pytest.mark.slow
@pytest.mark.parametrize("records", [1, 3])
def test_each_record_takes_one_read(pair, records):
    writer, reader = pair
    for _ in range(records):
        writer.send(b"abc")
    assert (receive(reader, SIZE), reader.reads) == (b"abc" * records, records)


@pytest.mark.slow
def test_what_a_read_leaves_wakes_the_reader_again(pair):
    writer, reader = pair
    sent, came = [bytes([size % 256]) * size for size in (1, 40_000, 2, 3, RECORD_BYTES_MAX, 4, 5)], b""
    for data in sent:
        assert writer.send(data) == len(data)
    while select.select([reader], [], [], 0)[0]:
        came += receive(reader, SIZE)
    assert came == b"".join(sent)


def test_a_part_of_a_record_does_not_hold_back_those_before_it(pair):
    writer, reader = pair
    writer.send(b"abc")
    socket.socket.send(writer, b"\x17\x03\x03\x00\x20..")
    assert receive(reader, SIZE) == b"abc"
    with pytest.raises(WOULD_BLOCK):
        receive(reader, SIZE)


def test_an_end_of_tls_that_is_read_with_the_last_data_wakes_the_reader_again(pair):
    writer, reader = pair
    writer.send(b"abc")
    with pytest.raises(ssl.SSLWantReadError):
        writer.unwrap()
    assert receive(reader, SIZE) == b"abc"
    assert select.select([reader], [], [], 0)[0]
    assert (receive(reader, SIZE), reader.send(b"reply")) == (b"", 5)
