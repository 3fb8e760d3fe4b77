"""Payloads on the command line: JSON, a text, or the bytes of a file; as HTTP carries them and as people read them."""

import sys
from base64 import b64decode, b64encode
from contextlib import nullcontext
from typing import Annotated, Any

import typer

from mpreg_cli.common.http import Answer
from mpreg_cli.program.exits import fail
from mpreg_cli.program.options import json_or_text
from mpreg_cli.program.text import clean, to_json
from mpreg_core.limits import REQUEST_BYTES_MAX

FileOption = Annotated[
    bool, typer.Option("--file", help="DATA is a file, or - for standard input. Its bytes are sent.")
]


def fields(data: str, *, is_file: bool, bytes_max: int = REQUEST_BYTES_MAX) -> dict[str, Any]:
    """DATA as the field of a request to the API. Ends the program if a file has more than `bytes_max` bytes."""
    if not is_file:
        return {"payload": json_or_text(data)}
    try:
        with nullcontext(sys.stdin.buffer) if data == "-" else open(data, "rb") as file:
            content = file.read(bytes_max + 1)
    except OSError as error:
        fail(f"{clean(data)} cannot be read: {error.strerror}")
    if len(content) > bytes_max:
        name = "standard input" if data == "-" else clean(data)
        fail(f"{name}: expected a payload of at most {bytes_max} bytes, got more; nothing was sent")
    return {"payload_base64": b64encode(content).decode()}


def for_people(answer: Answer) -> object:
    """An answer's payload; of bytes how many there are."""
    if "payload" in answer:
        return answer["payload"]
    return f"{len(b64decode(answer['payload_base64']))} bytes"


def header_rows(answer: Answer) -> dict[str, str]:
    """The headers of a reply or a message, as rows for `facts`."""
    return {f"header {name}": value for name, value in answer.get("headers", {}).items()}


def write_raw(answer: Answer) -> None:
    """An answer's payload alone, on stdout: bytes as they are, a text with a line's end, else JSON."""
    if "payload" in answer:
        payload = answer["payload"]
        print(payload if isinstance(payload, str) else to_json(payload))
    else:
        sys.stdout.buffer.write(b64decode(answer["payload_base64"]))
        sys.stdout.flush()
