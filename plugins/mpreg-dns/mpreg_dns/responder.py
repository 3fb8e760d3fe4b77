"""Turns a query into a response, both as bytes. dnspython parses queries and encodes record data.

A response is cached in wire format, by the bytes of its query without the id and the case of the name. A hit copies
the id and the question from the query, and rotates the records by one, so that clients spread over the instances.
"""

import struct
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Literal

import anyio
import dns.exception
import dns.message
import dns.name
from dns import flags, opcode, rcode, rdataclass, rdatatype
from dns.rdtypes.ANY.SOA import SOA
from dns.rdtypes.IN.SRV import SRV

from mpreg_dns.aliases import Aliases
from mpreg_dns.options import DnsOptions
from mpreg_dns.remote_nodes import NODES_MAX, NotFetchedError, RemoteNodes
from mpreg_dns.zone import NAME_SERVER, Found, Host, Target, Zone
from mpreg_node import CatalogCache

Outcome = Literal["answer", "nodata", "nxdomain", "truncated", "servfail", "refused", "unsupported", "malformed"]

HEADER_BYTES = 12
UDP_BYTES_MIN, UDP_BYTES_MAX, TCP_BYTES_MAX = 512, 8192, 65_535
"""A client chooses its size of datagrams within these. HAProxy does not retry by TCP, so it needs large ones."""

QUERY_BYTES_MAX = 1232
"""A longer query is malformed. Parsing takes time in proportion to the length."""

CACHED_BYTES_MAX, BYTES_PER_ENTRY = 32 * 1024 * 1024, 600
"""The cache is emptied at this size."""

_QUESTION_NAME = b"\xc0\x0c"  # a compression pointer (RFC 1035, 4.1.4)
_COUNTS = struct.Struct("!5H")
_RECORD = struct.Struct("!HHIH")


@dataclass(slots=True)
class Response:
    """A response without its id. `count` of the `records` go between the `chain` of CNAMEs and the `tail`."""

    outcome: Outcome
    header: bytes
    question: bytes = b""
    records: Sequence[bytes] = ()
    count: int = 0
    tail: bytes = b""
    chain: bytes = b""
    service: str = ""
    turn: int = 0
    may_be_cached: bool = True

    def body(self) -> bytes:
        """Return all after the question. Each call begins with the next record."""
        records, turn = self.records, self.turn
        if len(records) < 2:
            return self.chain + b"".join(records) + self.tail
        self.turn = (turn + 1) % len(records)
        return self.chain + b"".join([*records[turn:], *records[:turn]][: self.count]) + self.tail


class Responder:
    """The DNS protocol of one server. `outcomes` counts the queries. `on_change` must observe the catalog."""

    def __init__(self, catalog: CatalogCache, remote_nodes: RemoteNodes, options: DnsOptions, own_host: str) -> None:
        self._catalog = catalog
        self._own_host = own_host
        self._remote_nodes = remote_nodes
        self._zone = Zone(catalog, remote_nodes, own_host)
        self._domain = dns.name.from_text(options.domain)
        self._domain_text = options.domain.lower().removesuffix(".")
        self._name_server = dns.name.from_text(NAME_SERVER, self._domain)
        self._ttl = options.ttl
        self._cache: dict[tuple[bytes, bytes, bytes, bool], Response] = {}
        self._keys: dict[str, list[tuple[bytes, bytes, bytes, bool]]] = {}  # by `Response.service`
        self._cached_bytes = 0
        self._is_stale = False
        self.outcomes: Counter[Outcome] = Counter()

    def on_change(self, services: Collection[str] | None) -> None:
        """Drop the responses that a change of the catalog may have outdated."""
        if services is None:
            self._zone = Zone(self._catalog, self._remote_nodes, self._own_host)
            self._clear()
            return
        for service in ("", *services):
            for key in self._keys.pop(service, ()):
                del self._cache[key]

    def check_age(self) -> None:
        """Call this before a batch of queries. Cached responses must not outlive the catalog's validity."""
        if self._is_stale != self._catalog.is_stale:
            self._is_stale = not self._is_stale
            self._clear()

    def respond(self, query: bytes, *, is_tcp: bool = False, has_fetched: bool = False) -> bytes | None:
        """Return the response, or None for bytes that must get none. Raises `NotFetchedError`: see `respond_after`."""
        end = query.find(0, HEADER_BYTES)
        name = query[HEADER_BYTES:end]
        key = query[2:HEADER_BYTES], name.lower(), query[end:], is_tcp
        response = self._cache.get(key)
        if response is None:
            if not _is_query(query):
                self.outcomes["malformed"] += 1
                return None
            response = self._build(query, is_tcp, has_fetched)
            if not (response.may_be_cached and response.question and query.startswith(response.question, HEADER_BYTES)):
                self.outcomes[response.outcome] += 1
                return query[:2] + response.header + response.question + response.body()
            self._keep(key, response, len(query))
        self.outcomes[response.outcome] += 1
        question = query[HEADER_BYTES : HEADER_BYTES + len(response.question)]
        return query[:2] + response.header + question + response.body()

    async def respond_after(self, missing: NotFetchedError, query: bytes, *, is_tcp: bool = False) -> bytes | None:
        """Fetch the nodes that `respond` lacked, and return the response."""
        async with anyio.create_task_group() as tasks:
            for node in missing.nodes[:NODES_MAX]:
                tasks.start_soon(self._remote_nodes.fetch, node)
        try:
            return self.respond(query, is_tcp=is_tcp, has_fetched=True)
        except NotFetchedError:
            return self.fail(query)

    def fail(self, query: bytes) -> bytes:
        """Return SERVFAIL for a query that `respond` has parsed."""
        self.outcomes["servfail"] += 1
        response = _Message(dns.message.from_wire(query), is_tcp=False).error("servfail", rcode.SERVFAIL)
        return query[:2] + response.header + response.question + response.body()

    def refuse(self, query: bytes) -> bytes | None:
        """Return the response for a client that is not allowed. It is never longer than the query."""
        self.outcomes["refused"] += 1
        return query[:2] + _header_only(query, rcode.REFUSED) if _is_query(query) else None

    def _clear(self) -> None:
        self._cache.clear()
        self._keys.clear()
        self._cached_bytes = 0

    def _keep(self, key: tuple[bytes, bytes, bytes, bool], response: Response, query_bytes: int) -> None:
        size = BYTES_PER_ENTRY + query_bytes + len(response.tail) + sum(len(each) + 40 for each in response.records)
        if self._cached_bytes + size > CACHED_BYTES_MAX:
            self._clear()
        self._cached_bytes += size
        self._cache[key] = response
        self._keys.setdefault(response.service, []).append(key)

    def _build(self, wire: bytes, is_tcp: bool, has_fetched: bool) -> Response:
        if opcode.from_flags(wire[2] << 8) != opcode.QUERY:
            return Response("unsupported", _header_only(wire, rcode.NOTIMP))
        query = _parse(wire)
        if query is None:
            return Response("malformed", _header_only(wire, rcode.FORMERR))
        message = _Message(query, is_tcp)
        name, kind, group = query.question[0].name, query.question[0].rdtype, query.question[0].rdclass
        if query.edns > 0:
            return message.error("unsupported", rcode.BADVERS)  # RFC 6891, 6.1.3
        if group != rdataclass.IN or kind in (rdatatype.AXFR, rdatatype.IXFR) or not name.is_subdomain(self._domain):
            return message.error("refused", rcode.REFUSED)
        if self._is_stale:
            return message.error("servfail", rcode.SERVFAIL)
        labels = [label.lower().decode(errors="replace") for label in name.relativize(self._domain).labels]
        if not labels and kind in (rdatatype.SOA, rdatatype.ANY):
            return message.answer([self._soa()])
        if not labels and kind == rdatatype.NS:
            return message.answer([self._record(_QUESTION_NAME, rdatatype.NS, self._name_server.to_digestable())])
        return self._look_up(query, message, labels, has_fetched)

    def _look_up(self, query: dns.message.Message, message: _Message, labels: list[str], has_fetched: bool) -> Response:
        kind, response = query.question[0].rdtype, None
        found, aliases = self._zone.find(labels), Aliases(self._zone, self._domain_text)
        if kind == rdatatype.SRV:
            response = self._services(message, found.targets, aliases)
        elif kind in (rdatatype.A, rdatatype.AAAA, rdatatype.ANY, rdatatype.CNAME):
            response = self._hosts(message, kind, found, aliases, is_recursive=bool(query.flags & flags.RD))
        if aliases.missing and not (has_fetched and response):
            raise NotFetchedError(*aliases.missing)
        is_certain = (found.targets or found.is_certain) and aliases.is_certain
        if response is None and self._catalog.unreachable and not is_certain:
            response = message.error("servfail", rcode.SERVFAIL)
        response = response or message.negative(self._soa(), exists=found.exists)
        response.service = "" if aliases.followed else found.service
        response.may_be_cached = not (found.is_fetched or aliases.is_fetched)
        if response.records and (query.options or not response.may_be_cached):  # with a new cookie, no query is a hit
            response.turn = query.id % len(response.records)
        return response

    def _services(self, message: _Message, targets: Sequence[Target], aliases: Aliases) -> Response | None:
        """Return the SRV records with the addresses of their targets, or None if there are none."""
        records, glue = [], {}
        for host, port, weight in targets:
            if port is not None and (name := self._name_of(host)) is not None:
                data = SRV(1, rdatatype.SRV, 1, weight, port, name)  # type: ignore[no-untyped-call]
                records.append(self._record(_QUESTION_NAME, rdatatype.SRV, data.to_digestable()))
                glue[name.to_digestable()] = host
        ips = [(name, it) for name, host in glue.items() for it in aliases.flatten([host]) if not isinstance(it, str)]
        return message.answer(records, [self._address(*it) for it in ips]) if records else None

    def _hosts(
        self, message: _Message, kind: int, found: Found, aliases: Aliases, *, is_recursive: bool
    ) -> Response | None:
        """Return addresses or a CNAME, or None if there are none. ANY gets one type (RFC 8482, 4.1).

        An iterating resolver gets no CNAME within the zone. It asks for A before SRV (RFC 9156), and would follow it.
        """
        hosts = list(dict.fromkeys(target.host for target in found.targets))
        ends = aliases.flatten(hosts)
        owner, chain = _QUESTION_NAME, []
        for name in self._names(aliases.chain(hosts) if ends and is_recursive and found.may_be_alias else ()):
            chain.append(self._record(owner, rdatatype.CNAME, name))
            owner = name
        if chain and kind == rdatatype.CNAME:
            return message.answer(chain[:1])
        if ips := [host for host in ends if not isinstance(host, str)]:
            versions: dict[int, int] = {rdatatype.A: 4, rdatatype.AAAA: 6, rdatatype.ANY: min(ip.version for ip in ips)}
            records = [self._address(owner, ip) for ip in ips if ip.version == versions.get(kind)]
            return message.answer(records, chain=chain) if records or chain else None
        records = [self._record(owner, rdatatype.CNAME, name) for name in self._names(ends) if found.may_be_alias]
        return message.answer(records, count=1, chain=chain) if records else None  # one alias (RFC 2181, 10.1)

    def _names(self, hosts: Sequence[Host]) -> list[bytes]:
        return [name.to_digestable() for host in hosts if (name := self._name_of(host)) is not None]

    def _name_of(self, host: Host) -> dns.name.Name | None:
        """Return the name of a target, or None if its URL has a host that DNS cannot express."""
        if not isinstance(host, str):
            return dns.name.Name((host.packed.hex(), "addr", *self._domain.labels))
        with suppress(dns.exception.DNSException):
            return dns.name.Name((*host.removesuffix(".").split("."), ""))
        return None

    def _address(self, owner: bytes, address: IPv4Address | IPv6Address) -> bytes:
        return self._record(owner, rdatatype.A if address.version == 4 else rdatatype.AAAA, address.packed)

    def _soa(self) -> bytes:
        """Its last field is the TTL of negative answers (RFC 2308, section 4)."""
        mailbox, serial = dns.name.Name(("hostmaster", *self._domain.labels)), self._catalog.index // 1000 % 2**32
        data = SOA(1, rdatatype.SOA, self._name_server, mailbox, serial, 3600, 600, 86_400, self._ttl)  # type: ignore[no-untyped-call]
        return self._record(self._domain.to_digestable(), rdatatype.SOA, data.to_digestable())

    def _record(self, owner: bytes, kind: int, data: bytes) -> bytes:
        return owner + _RECORD.pack(kind, rdataclass.IN, self._ttl, len(data)) + data


class _Message:
    """Lays out the response to one query, within the size that its transport allows."""

    def __init__(self, query: dns.message.Message, is_tcp: bool) -> None:
        question = query.question[0]
        self._query = query
        self._question = (question.name.to_wire() or b"") + struct.pack("!HH", question.rdtype, question.rdclass)
        limit = TCP_BYTES_MAX if is_tcp else min(max(query.payload, UDP_BYTES_MIN), UDP_BYTES_MAX)
        self._room = limit - HEADER_BYTES - len(self._question) - len(self._opt(rcode.NOERROR))
        self._truncated = 0 if is_tcp else flags.TC  # TCP has nothing to fall back to

    def answer(
        self,
        records: Sequence[bytes],
        glue: Sequence[bytes] = (),
        count: int | None = None,
        chain: Sequence[bytes] = (),
    ) -> Response:
        """Omit glue that does not fit, and set TC only if answers are omitted (RFC 2181, section 9)."""
        count, before = count or len(records), b"".join(chain)
        if len(before) > self._room:
            return Response("truncated", self._header(flags.AA | flags.TC, 0, 0, 0), self._question, tail=self._opt(0))
        room = self._room - len(before) - sum(sorted(map(len, records))[-count:])
        if room < 0:
            count = (self._room - len(before)) // max(map(len, records))
            header = self._header(flags.AA | self._truncated, len(chain) + count, 0, 0)
            return Response("truncated", header, self._question, records if count else (), count, self._opt(0), before)
        fitting = [record for record in glue if (room := room - len(record)) >= 0]
        header = self._header(flags.AA, len(chain) + count, 0, len(fitting))
        return Response("answer", header, self._question, records, count, b"".join(fitting) + self._opt(0), before)

    def negative(self, soa: bytes, *, exists: bool) -> Response:
        """Return NODATA or NXDOMAIN, with the SOA in the authority section (RFC 2308, section 3)."""
        bits = flags.AA | (rcode.NOERROR if exists else rcode.NXDOMAIN)
        if len(soa) > self._room:
            return Response("truncated", self._header(bits | flags.TC, 0, 0, 0), self._question, tail=self._opt(0))
        header = self._header(bits, 0, 1, 0)
        return Response("nodata" if exists else "nxdomain", header, self._question, tail=soa + self._opt(0))

    def error(self, outcome: Outcome, code: int) -> Response:
        """Return a response without records."""
        return Response(outcome, self._header(code & 0xF, 0, 0, 0), self._question, tail=self._opt(code))

    def _header(self, bits: int, answers: int, authorities: int, additional: int) -> bytes:
        copied = self._query.flags & (flags.RD | flags.CD)
        return _COUNTS.pack(flags.QR | copied | bits, 1, answers, authorities, additional + (self._query.edns >= 0))

    def _opt(self, code: int) -> bytes:
        """Return the OPT record, which has the upper bits of the code, if the query has one (RFC 6891, 6.1)."""
        if self._query.edns < 0:
            return b""
        return b"\0" + _RECORD.pack(
            rdatatype.OPT, QUERY_BYTES_MAX, code >> 4 << 24 | self._query.ednsflags & flags.DO, 0
        )


def _is_query(wire: bytes) -> bool:
    """A response must get no response, or two servers could answer each other forever."""
    return len(wire) >= HEADER_BYTES and not wire[2] << 8 & flags.QR


def _parse(wire: bytes) -> dns.message.Message | None:
    if len(wire) > QUERY_BYTES_MAX or wire[4:6] != b"\0\1":  # RFC 9619: one question
        return None
    try:
        return dns.message.from_wire(wire)
    except Exception:  # the parsers of record types and EDNS options raise more than `DNSException`
        return None


def _header_only(query: bytes, code: int) -> bytes:
    opcode_and_rd = (query[2] & 0x79) << 8
    return _COUNTS.pack(flags.QR | opcode_and_rd | code, 0, 0, 0, 0)
