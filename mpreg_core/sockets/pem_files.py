"""The size limit of the files that OpenSSL reads."""

import os

from mpreg_core.text_files import PEM_BYTES_MAX


def check_pem_sizes(*paths: str) -> None:
    """Raise `OSError` for a file that is too large to give to OpenSSL, which would read all of it."""
    for path in paths:
        if os.path.isfile(path) and os.path.getsize(path) > PEM_BYTES_MAX:
            raise OSError(0, f"expected at most {PEM_BYTES_MAX} bytes, got more")
