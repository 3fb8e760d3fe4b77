"""The receiver gets an equal value, or the sender gets an error, for generated types.

`MPREG_SEEDS=5000` tries more of them. A failure names its seed, and `MPREG_FIRST_SEED` begins there.
"""

import json
import os
import warnings
from collections import Counter
from contextlib import contextmanager, suppress
from random import Random
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from generated_types import SECRET, Types, set_fields
from real_nodes import port_of

from mpreg_client import Client, HandlerError, InvalidInputError, ReplyTypeError
from mpreg_client.values.annotations import alternatives, fields_of, reachable
from mpreg_client.values.changes import change_as
from mpreg_client.values.typed import check_job, check_type, typed_value
from mpreg_client.wire.payload import decode_payload, encode_payload

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.filterwarnings("ignore:Pydantic serializer warnings"),
]


def samples(count, hazards=0.1):
    first = int(os.environ.get("MPREG_FIRST_SEED", "0"))
    for seed in range(first, first + int(os.environ.get("MPREG_SEEDS", count))):
        made = Types(Random(seed), hazards).any(3)
        yield seed, made, made.draw()


@contextmanager
def equal_or_refused(seed, made, outcomes):
    try:
        yield
        outcomes["equal"] += 1
    except BaseException as error:
        error.add_note(f"MPREG_FIRST_SEED={seed} MPREG_SEEDS=1")
        if made.is_safe or not isinstance(error, InvalidInputError | ReplyTypeError | HandlerError):
            raise
        outcomes["refused"] += 1


def has_untagged_union(kind):
    def is_untagged(member):
        return bool(fields := fields_of(member)) and all(it.name != "tag" for it in fields)

    return any(sum(map(is_untagged, alternatives(it))) > 1 for it in reachable(kind))


def plain_json(value):
    return msgspec.json.encode(value, enc_hook=lambda it: msgspec.Raw(it.model_dump_json(by_alias=True)))


@pytest.mark.slow_except_first
@pytest.mark.parametrize("count", [100, 1_000])
def test_a_value_arrives_equal_or_is_refused_and_its_json_is_that_of_its_library(count):
    outcomes = Counter()
    for seed, made, sent in samples(count):
        with equal_or_refused(seed, made, outcomes):
            encoded = encode_payload(sent)
            assert SECRET.encode() not in encoded
            with suppress(AttributeError):  # neither msgspec nor pydantic encodes it alone
                assert json.loads(encoded) == json.loads(plain_json(sent))
            check_type(made.kind)
            got = typed_value(decode_payload(encoded), made.kind, "", encoded)
            assert (got, set_fields(got)) == (sent, set_fields(sent))
    print(outcomes)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("count", [30, 1_000])
def test_the_verdict_from_the_types_is_that_of_decoding_and_comparing(count):
    outcomes = Counter()
    for seed, made, sent in samples(count, hazards=0.5):
        change = change_as(sent, made.kind, "it")
        with suppress(InvalidInputError), warnings.catch_warnings(action="ignore"):  # either side refuses it anyway
            encoded = encode_payload(sent)
            is_changed = typed_value(decode_payload(encoded), made.kind, "", encoded) != sent
            may_miss = is_changed and has_untagged_union(made.kind)  # only reading shows which record fits
            assert bool(change) == is_changed or may_miss, f"MPREG_FIRST_SEED={seed} MPREG_SEEDS=1: {change}"
            outcomes["changed" if change else "missed" if is_changed else "equal"] += 1
    print(outcomes)
    assert outcomes["missed"] <= 1 + outcomes["changed"] // 100


async def by_request(sender, receiver, name, kind, sent):
    got = []

    async def take(value: kind):
        got.append(value)

    await receiver.serve(name, take)
    await sender.request(name, sent)
    return got[0]


async def by_reply(sender, receiver, name, kind, sent):
    async def give(request):
        return sent

    await sender.serve(name, give)
    return await receiver.request(name, None, reply=kind)


async def by_stream(sender, receiver, name, kind, sent):
    async def echo(value: kind):
        yield value

    await receiver.serve(name, echo)
    (got,) = [it async for it in sender.stream(name, sent, item=kind)]
    return got


async def by_message(sender, receiver, name, kind, sent):
    async with receiver.subscribe(name, kind) as messages:
        await sender.publish(name, sent)
        async for message in messages:
            return message.payload


async def by_job(sender, receiver, name, kind, sent):
    await sender.queue(name, kind).put(sent)
    async with receiver.queue(name, kind).work() as jobs:
        job = await anext(jobs)
        await job.ack()
    return job.payload


async def by_key(sender, receiver, name, kind, sent):
    await sender.state.put(name, sent)
    return (await receiver.state.get(name, kind)).value


@pytest.mark.slow
@pytest.mark.parametrize("way", [by_request, by_reply, by_stream, by_message, by_job, by_key])
async def test_that_holds_for_each_way_between_a_client_and_a_node(node, way):
    hub, outcomes = node("hub", "global", "us"), Counter()
    async with hub as running, Client(port_of(hub)) as client:
        for seed, made, sent in samples(120):
            ends = (client, running) if seed % 2 else (running, client)
            with equal_or_refused(seed, made, outcomes):
                got = await way(*ends, f"way{seed % 2}", made.kind, sent)
                assert got == sent
                assert way is by_key or set_fields(got) == set_fields(sent)
    print(outcomes)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("count", [30, 500])
def test_a_queue_takes_each_model_that_its_worker_reads(count):
    for seed, made, sent in samples(count):
        try:
            kind = pydantic.create_model("Job", it=(made.kind, ...), id=(UUID, pydantic.Field(default_factory=uuid4)))
            data = decode_payload(encoded := encode_payload(job := kind(it=sent)))
            typed_value(data, kind, "", encoded)
        except pydantic.PydanticUserError, ValueError, InvalidInputError, Warning:
            continue
        check_job(job, data, kind, f"MPREG_FIRST_SEED={seed} MPREG_SEEDS=1", encoded)
