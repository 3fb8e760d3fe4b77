"""`python -m ...conformance.digest NAME OPTIONS SEED` prints the digest of a busy run, for another hash seed."""

import sys
from typing import Any

import msgspec

from mpreg_testkit.conformance.machine_checks import digest_of
from mpreg_testkit.conformance.spec_lookup import spec_named
from mpreg_testkit.conformance.subject import Subject

if __name__ == "__main__":
    name, options, seed = sys.argv[1:]
    spec: Any = spec_named(name)
    sys.stdout.write(digest_of(Subject(spec, msgspec.json.decode(options, type=spec.options)), int(seed)) + "\n")
