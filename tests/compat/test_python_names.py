"""Every public Python name of a release still imports, and takes the calls that it took."""

import pytest
from releases import HEAD, public_modules

pytestmark = [pytest.mark.compat, pytest.mark.timeout(300)]


def signature_breaks(old, new, announced=()):
    """Why a call that fits `old` may not fit `new`, or may mean something else. `name=default` may be announced."""
    if not old or not new:
        return
    if old["async"] != new["async"]:
        yield "is async now" if new["async"] else "is no longer async"
    now = {name: (place, kind, default) for place, (name, kind, default) in enumerate(new["parameters"])}
    kinds = {kind for _, kind, _ in new["parameters"]}
    for place, (name, kind, default) in enumerate(old["parameters"]):
        if kind.startswith("VAR"):
            if kind not in kinds:
                yield f"lost *{name}"
        elif name not in now:
            if kind != "POSITIONAL_ONLY" and "VAR_KEYWORD" not in kinds:
                yield f"lost {name}"
        else:
            new_place, new_kind, new_default = now[name]
            if kind != "KEYWORD_ONLY" and (new_kind == "KEYWORD_ONLY" or place != new_place):
                yield f"{name} moved"
            if f"{name}={new_default}" in announced:
                continue
            if default and (not new_default or "..." not in (default, new_default)) and default != new_default:
                yield f"default of {name} was {default}, is {new_default}"
    before = {name for name, _, _ in old["parameters"]}
    for name, kind, default in new["parameters"]:
        if name not in before and default is None and kind in ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY"):
            yield f"needs {name}"


def name_breaks(old, new, announced=()):
    yield from signature_breaks(old.get("signature"), new.get("signature"), announced)
    yield from (f"lost the value {value}" for value in old.get("values", ()) if value not in new.get("values", ()))
    yield from (f"is no {base}" for base in old.get("bases", ()) if base not in new.get("bases", ()))
    for member, signature in sorted(old.get("members", {}).items()):
        if member not in new.get("members", ()):
            yield f"lost .{member}"
        else:
            yield from (f".{member}: {why}" for why in signature_breaks(signature, new["members"][member], announced))


def without_announced(name, description, announced):
    """Leave out what the changelog names: `Class.member`, and the constructor as `Class(...)`."""
    members = {it: kind for it, kind in description.get("members", {}).items() if f"{name}.{it}" not in announced}
    return description | {"members": members} | ({"signature": None} if f"{name}(...)" in announced else {})


def breaks(old, new, announced):
    for module, names in sorted(old.items()):
        if new[module] is None:
            yield f"{module}: is gone"
            continue
        for name, description in sorted(names.items()):
            if name in new[module]:
                reasons = name_breaks(without_announced(name, description, announced), new[module][name], announced)
            else:
                reasons = [] if f"{module}.{name}" in announced else ["is gone"]
            yield from (f"{module}.{name}: {why}" for why in reasons)


def test_public_names_and_signatures_hold(release, probe, announced):
    described = probe(release, "python_names", public_modules(release.source))
    old = {module: names for module, names in described.items() if names is not None}  # pages make up some modules
    assert len(old["mpreg_core"]) > 100, "the probe has not found the release"
    new = probe(HEAD, "python_names", {module: list(names) for module, names in old.items()})
    found = list(breaks(old, new, announced))
    assert not found, "\n".join(found)
