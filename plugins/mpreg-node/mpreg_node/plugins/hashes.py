"""The hash of a plugin's files, for a configuration that requires certain ones."""

from hashlib import sha256
from importlib.metadata import EntryPoint
from pathlib import Path


def hash_of(plugin: EntryPoint | None) -> str | None:
    """One hash for all files of a plugin's distribution. None if its RECORD does not list the plugin's module.

    It is the hash of what `sha256sum` prints for them, sorted by path. It leaves out what the installer writes. So pip
    and uv give the same hash. Nothing is imported.
    """
    if plugin is None or plugin.dist is None:
        return None
    listed, module = [path.as_posix() for path in plugin.dist.files or ()], plugin.module.replace(".", "/")
    if not any(name.startswith((f"{module}.", f"{module}/__init__.")) for name in listed):
        return None
    place = Path(str(plugin.dist.locate_file("")))
    lines = []
    for name in sorted({name.partition("/")[0] for name in listed} - {"..", "__pycache__"}):
        part = place / name / "entry_points.txt" if name.endswith(".dist-info") else place / name
        # A folder may have files that RECORD does not list, and Python would import them.
        for file in sorted(part.rglob("*")) if part.is_dir() else [part]:
            if file.is_file() and _counts(content := file.read_bytes(), file):
                lines.append(f"{sha256(content).hexdigest()}  {file.relative_to(place).as_posix()}\n")
    return f"sha256:{sha256(''.join(lines).encode()).hexdigest()}"


def _counts(content: bytes, file: Path) -> bool:
    """False for what Python has compiled here. The two flags mean that it ignores the time of the source (PEP 552)."""
    return file.parent.name != "__pycache__" or content[4:5] in (b"\1", b"\3")
