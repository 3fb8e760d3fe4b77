"""The YAML file that `mpreg simulate --faults` takes: a list of faults, and the run that they belong to."""

from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import InvalidInputError
from mpreg_node.config.decode import Decoder, field_types, unknown_key
from mpreg_node.config.problems import Problem, problem_at
from mpreg_node.config.yaml import read_file


class FaultsFile(Struct, frozen=True, kw_only=True):
    """The keys have the meaning of the flags with their names. A flag overrides its key."""

    faults: tuple[str, ...]
    seed: Annotated[int, Meta(ge=0)] = 1
    shape: tuple[str, ...] = ()
    duration: Annotated[float, Meta(ge=1, le=86_400)] = 60.0


def is_faults_file(spec: str) -> bool:
    """True if the value of `--faults` names a file."""
    return spec.lower().endswith((".yaml", ".yml", ".json"))


def read_faults_file(path: Path) -> tuple[FaultsFile, list[Problem]]:
    """Return the file's contents, and a warning for each unknown key. Raises `ConfigError`, `InvalidInputError`."""
    data, origins = read_file(path)
    if not isinstance(data, dict) or "faults" not in data:
        raise InvalidInputError("expected a list of strings under the key faults, got none", where=str(path))
    known = list(field_types(FaultsFile))
    unknown = [key for key in data if key not in known]
    warnings = [problem_at((key,), f"ignored: {unknown_key(key, known)}", origins) for key in unknown]
    decoder = Decoder(origins)
    found = decoder.struct(FaultsFile, {key: data[key] for key in data if key in known}, ())
    if found is None or decoder.problems:
        raise InvalidInputError("\n".join(map(str, decoder.problems)))
    return found, warnings
