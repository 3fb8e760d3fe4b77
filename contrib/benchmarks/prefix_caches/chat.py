"""What the model servers and their callers share: the form of a prompt, and HTTP/1.1 on a kept connection."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from hashlib import sha256

SERVICE, PATH = "model", "/v1/chat/completions"
BLOCK_CHARACTERS = 64


def prompt_of(blocks: Iterable[object]) -> str:
    """Return a text with `BLOCK_CHARACTERS` for each block."""
    return "".join(sha256(str(it).encode()).hexdigest() for it in blocks)


async def read_head(reader: asyncio.StreamReader) -> tuple[str, dict[str, str]]:
    """Return the path of a request or the status of a response, and the headers. Raises `EOFError`, `ValueError`."""
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin1").split("\r\n")[:-2]
    _, second, *_ = first.split()
    return second, {name.lower(): value.strip() for name, _, value in (it.partition(":") for it in lines)}


async def read_body(reader: asyncio.StreamReader, headers: Mapping[str, str]) -> AsyncIterator[bytes]:
    """Yield the parts of a body. Raises `EOFError`, `ValueError`."""
    if "chunked" in headers.get("transfer-encoding", ""):
        while size := int(await reader.readline(), 16):
            yield (await reader.readexactly(size + 2))[:-2]
        await reader.readline()
    elif size := int(headers.get("content-length", 0)):
        yield await reader.readexactly(size)
