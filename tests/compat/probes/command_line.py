"""Describe the commands of `mpreg` by their help, and the keys of the configuration by their schemas."""

import contextlib
import io
import json
import re
import sys
from importlib.metadata import entry_points

import msgspec

from mpreg_node import NodeConfig

(SCRIPT,) = entry_points(group="console_scripts", name="mpreg")
DEPTH_MAX = 6


def mpreg(*words):
    """Run a command in this process: a process for each would take minutes."""
    sys.argv, output = ["mpreg", *words], io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
    with contextlib.redirect_stdout(output), contextlib.suppress(SystemExit):
        SCRIPT.load()()
    return output.buffer.getvalue().decode()


def flags_of(section):
    for entry in re.split(r"\n(?=  -)", section):
        head, text = re.split(r"\s{2,}", entry.strip())[0], " ".join(entry.split())
        default = re.search(r"\[(?:[^\]]*; )?default: ([^;\]]*)", text)
        variable = re.search(r"\[env var: (\w+)", text)
        choices = re.search(r"<(\w+(?:\|\w+)+)>", head)
        description = {
            "default": default and default[1].replace(" ", ""),
            "variable": variable and variable[1],
            "required": "[required]" in text,
            "choices": choices[1].split("|") if choices else [],
        }
        yield from ((flag, description) for flag in re.findall(r"(?<![\w\[<])--?[a-z][\w-]*", head))


def commands_of(*path):
    text = mpreg(*path, "--help")
    sections = dict(re.findall(r"^([A-Z][\w ]*):\n((?:  .*\n?)+)", text, re.M))
    flags, arguments = sections.pop("Options", ""), sections.pop("Arguments", "")
    yield " ".join(("mpreg", *path)), {"flags": dict(flags_of(flags)), "arguments": arguments.count("[required]")}
    if "COMMAND" in text.partition("\n")[0]:
        for title, section in sections.items():
            if not title.startswith("Example"):
                for name in re.findall(r"^  ([a-z][\w-]*)  ", section, re.M):
                    yield from commands_of(*path, name)


def keys_of(schema, definitions, prefix):
    """Each key, with its default if that is a plain value, and the values that it may have if they are listed."""
    for choice in schema.get("anyOf", [schema]) if prefix.count(".") <= DEPTH_MAX else ():
        resolved = definitions[choice["$ref"].rpartition("/")[2]] if "$ref" in choice else choice
        for name, key in resolved.get("properties", {}).items():
            default = key.get("default", {})
            values = [value for each in key.get("anyOf", [key]) for value in each.get("enum", ())]
            yield prefix + name, {"default": "..." if isinstance(default, dict) else default, "values": values}
            yield from keys_of(key, definitions, f"{prefix}{name}.")
        if isinstance(resolved.get("additionalProperties"), dict):
            yield from keys_of(resolved["additionalProperties"], definitions, f"{prefix}*.")


def strategies_in(listing):
    if isinstance(listing, dict) and {"family", "name"} <= listing.keys():
        yield listing["name"]
    elif isinstance(listing, dict | list):
        for each in listing.values() if isinstance(listing, dict) else listing:
            yield from strategies_in(each)


def configuration():
    schemas = {"": msgspec.json.schema(NodeConfig, schema_hook=lambda kind: {"title": "any"})}
    for name in set(strategies_in(json.loads(mpreg("plugins", "list", "-o", "json")))):
        schemas[f"[{name}]."] = json.loads(mpreg("plugins", "show", name, "-o", "json"))
    for prefix, schema in schemas.items():
        yield from keys_of(schema, schema.get("$defs", {}), prefix)


json.dump({"commands": dict(commands_of()), "keys": dict(configuration())}, sys.stdout)
