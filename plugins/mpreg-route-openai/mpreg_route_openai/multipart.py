"""Finds a field in a body of the type `multipart/form-data` (RFC 7578), without a copy of its files."""

import re

from mpreg_route_openai.errors import invalid
from mpreg_route_openai.json_bodies import NAME_BYTES_MAX

PARTS_MAX = 256
"""The field must be among so many parts."""

HEAD_BYTES_MAX = 2 * 1024

_BOUNDARY = re.compile(r';\s*boundary=(?:"([^"]{1,70})"|([^\s;"]{1,70}))', re.IGNORECASE)
_NAME = re.compile(
    rb'\r\ncontent-disposition:[ \t]*form-data(?:[^\r"]|"[^\r"]*")*?;[ \t]*name="?([^\r";]*)', re.IGNORECASE
)


def is_multipart(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower() == "multipart/form-data"


def field_of(body: bytes, content_type: str, name: bytes) -> str | None:
    """Return the first value of a field, or None. Raises `ApiError`."""
    if (found := _BOUNDARY.search(content_type)) is None:
        raise invalid(f"expected a boundary in Content-Type, got {content_type!r:.100}")
    delimiter = b"\r\n--" + (found[1] or found[2]).encode("latin-1")
    at = -2 if body.startswith(delimiter[2:]) else body.find(delimiter)
    for _ in range(PARTS_MAX):
        start = at + len(delimiter)
        if at != -1 and body.startswith(b"--", start):
            return None
        head_end = body.find(b"\r\n\r\n", start, start + HEAD_BYTES_MAX)
        if at == -1 or head_end < 0 or (at := body.find(delimiter, head_end + 2)) < 0:
            raise invalid(
                "expected parts between the boundary of Content-Type, got a body that is malformed or cut off"
            )
        if (named := _NAME.search(body, start, head_end)) is not None and named[1] == name:
            return body[head_end + 4 : min(at, head_end + NAME_BYTES_MAX)].decode(errors="replace")
    raise invalid(f"expected `{name.decode()}` among the first {PARTS_MAX} parts of the body", name.decode())
