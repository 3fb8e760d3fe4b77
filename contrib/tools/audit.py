"""`tox -e audit`: what comes with mpreg. It writes a list of it, and looks at licences and known holes.

The list is an SBOM in the form of CycloneDX: `dist/sbom.json`. It has all that `mpreg[all]`
installs, in the versions of `contrib/constraints.txt`.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from distributions import FOLDERS, ROOT

SBOM = ROOT / "dist/sbom.json"
PINS = ROOT / "contrib/constraints.txt"
EXTRAS = "[all]"

ALLOWED = {
    "0BSD", "Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "CC0-1.0", "ISC", "MIT", "MIT-0", "MPL-2.0", "PSF-2.0",
    "Python-2.0", "Zlib",
}  # fmt: skip
"""Everybody may use and pass on mpreg with these. A new one needs a person who has read it."""

CLASSIFIERS = {"Apache Software License": "Apache-2.0", "BSD License": "BSD-3-Clause", "MIT License": "MIT"}
"""What older distributions say in place of an identifier."""

READ = {"protobuf": "BSD-3-Clause"}
"""The licences of distributions that only have them as a text."""

UNREACHABLE = ("ConnectionError", "ConnectTimeout", "ReadTimeout", "ProxyError", "Failed to resolve")


def licences(component: Mapping[str, Any]) -> Iterator[str]:
    """What a part of the SBOM says of its licences: identifiers, or expressions of them."""
    said = [each.get("expression") or each["license"] for each in component.get("licenses", ())]
    exact = [each if isinstance(each, str) else each["id"] for each in said if isinstance(each, str) or "id" in each]
    names = [each["name"].rpartition(" :: ")[2] for each in said if not isinstance(each, str) and "name" in each]
    yield from exact or [CLASSIFIERS.get(name, name) for name in names] or [READ.get(component["name"], "none")]


def is_allowed(expression: str) -> bool:
    """True if one choice of an SPDX expression has only licences that are allowed."""
    choices = re.split(r" OR ", expression.strip("()"))
    return any(all(part.strip("() ") in ALLOWED for part in choice.split(" AND ")) for choice in choices)


def not_allowed(sbom: Mapping[str, Any]) -> list[str]:
    """The parts with another licence, each with what it says."""
    return [
        f"{component['name']} {component['version']}: {', '.join(said)}"
        for component in sbom["components"]
        if not all(map(is_allowed, said := list(licences(component))))
    ]


def holes(python: Path) -> bool:
    """Ask the database of known holes, and print what it says. False if there is one."""
    (packages,) = python.parents[1].glob("lib/python*/site-packages")
    command = ["pip-audit", "--vulnerability-service", "osv", "--skip-editable", "--progress-spinner", "off"]
    done = subprocess.run([*command, "--path", packages], check=False, capture_output=True, text=True)
    if done.returncode and any(word in done.stderr for word in UNREACHABLE):
        print("known holes: skipped, because the database api.osv.dev cannot be reached")
        return True
    print("known holes:", (done.stdout + done.stderr).strip())
    return done.returncode == 0


def main() -> int:
    with TemporaryDirectory() as place:
        python = Path(place, "bin/python")
        uv = [sys.executable, "-m", "uv", "--quiet"]
        subprocess.run([*uv, "venv", "--python", sys.executable, place], check=True)
        targets = [f"{folder}{EXTRAS if folder == ROOT else ''}" for folder in FOLDERS]
        editable = [word for target in targets for word in ("--editable", target)]
        subprocess.run([*uv, "pip", "install", "--python", python, "--constraint", PINS, *editable], check=True)
        SBOM.parent.mkdir(exist_ok=True)
        make = ["cyclonedx-py", "environment", "--no-validate", "--output-reproducible", "-o", str(SBOM), str(python)]
        subprocess.run(make, check=True, stderr=subprocess.DEVNULL)
        sbom = json.loads(SBOM.read_text())
        print(f"SBOM: {SBOM.relative_to(ROOT)} has {len(sbom['components'])} distributions")
        refused = not_allowed(sbom)
        print("licences:", *(refused or ["all are allowed"]), sep="\n    " if refused else " ")
        return 0 if holes(python) and not refused else 1


if __name__ == "__main__":
    sys.exit(main())
