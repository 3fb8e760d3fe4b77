"""The pages of the documentation work as printed: their configurations are valid, their commands do what they show.

A page is followed from top to bottom in a folder of its own, against a running federation.
"""

import re
import shlex
from base64 import b64encode
from pathlib import Path
from textwrap import dedent

import pytest
import reader
import yaml
from command_line import reference
from typer.core import TyperGroup

from mpreg_testkit.traces.setup import read_setup

ROOT = Path(__file__).resolve().parents[4]
PAGES = {
    str(path.relative_to(ROOT)): path.read_text(encoding="utf-8")
    for pattern in ("*.md", "docs/**/*.md", "plugins/*/README.md", "contrib/*/README.md")
    for path in sorted(ROOT.glob(pattern))
    if path.name != "CHANGELOG.md"
}
BLOCK = re.compile(r"^ *```(\w+)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)  # steps of a list are indented
COMMAND = re.compile(r"^\$ (?:export (\w+)=\$\()?(mpreg .*?)\)?$", re.MULTILINE)
TRIED_ELSEWHERE = {"run", "demo", "simulate", "plugins"}
"""These take long, or need a plugin that the page makes. Their arguments are checked here, no more."""

NOT_INSTALLED = "heartbeat|cheapest|fair-shares"
"""The example plugins, which have their own tests."""

DEPLOYMENT = "docs/PRODUCTION_DEPLOYMENT.md"
"""`tests/guide` runs it."""

SECRET = "0123456789abcdef0123456789abcdef"
KEY = b64encode(bytes(32)).decode()


def called(args):
    """The command that the arguments call, and the rest of them."""
    context, rest = reference.main_context(), list(args)
    while isinstance(context.command, TyperGroup):
        context = reference.below(context, rest.pop(0))
    return context.command, rest


def accepted(args):
    """Parse the arguments as the command line does; gives the verb's name. Raises if they are wrong."""
    command, rest = called(args)
    command.make_context(args[0], rest)
    return args[0]


def words(line):
    """The arguments after `mpreg`. Each node's address gives way to that of the federation under test."""
    args = shlex.split(line, comments=True)[1:]
    while "--api" in args:
        place = args.index("--api")
        del args[place : place + 2]
    return args


def steps(page):
    """The page's configurations and commands, in their order."""
    for language, indented in BLOCK.findall(page):
        body = dedent(indented)
        if language == "yaml":
            yield "configuration", "", body
        elif language == "console":
            for variable, line in COMMAND.findall(body.replace("\\\n", " ")):
                yield "command", variable, line


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    "name",
    [
        name
        for name, page in PAGES.items()
        if name not in {*reader.PAGES, reader.MODEL_PAGE, DEPLOYMENT} and any(steps(page))
    ],
)
def test_a_page_works_as_printed(name, ask, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("JWT_SECRET_KEY", SECRET)
    monkeypatch.setenv("GOSSIP_KEY", KEY)
    monkeypatch.setenv("NATS_USER", "hub-1")
    monkeypatch.setenv("NATS_PASSWORD", "secret")
    assert ask("clusters", "register", "till", "--service", "pay").exit_code == 0  # pages ask where it is
    for kind, variable, text in steps(PAGES[name]):
        if kind == "configuration" and text.startswith("columns:"):
            Path("setup.yaml").write_text(text)
            assert read_setup(Path("setup.yaml")).instances
        elif kind == "configuration" and not re.search(f"strategy: ({NOT_INSTALLED})", text):
            file = Path(named[1] if (named := re.match(r"# (\S+\.yaml)\n", text)) else "part.yaml")
            here = {"id": "page", "region": "us-east", "hub_tier": "global"}
            config = yaml.safe_load(text)
            file.write_text(yaml.safe_dump(config | {"node": here | config.get("node", {})}))
            checked = ask("validate", str(file))
            assert checked.exit_code == 0, (text, checked.stderr, checked.stdout)
        elif kind == "command" and accepted(words(text)) not in TRIED_ELSEWHERE:
            done = ask(*words(text))
            assert done.exit_code == 0, (text, done.stderr)
            if variable:
                monkeypatch.setenv(variable, done.stdout.strip())


def spoken():
    """The commands in running text, as far as they are whole."""
    for name, page in PAGES.items():
        for line in re.findall(r"`(mpreg [^`]*)`", page):
            if re.match(r"mpreg [a-z].* --", line) and "..." not in line:
                yield pytest.param(line, id=f"{name}: {line}")


@pytest.mark.slow
@pytest.mark.parametrize("line", [*spoken()])
def test_a_command_in_running_text_has_the_options_that_it_names(line):
    args = words(line)
    command, _ = called(args)
    known = {option for param in command.params for option in param.opts + param.secondary_opts}
    assert {arg for arg in args[: args.index("--") if "--" in args else None] if arg.startswith("--")} <= known


@pytest.mark.slow
def test_every_file_that_a_page_names_is_there():
    missing = []
    for name, page in PAGES.items():
        for path in re.findall(r"`((?:contrib|docs|mpreg_core|plugins|tests)/[a-z\d_./-]+)`", page):
            if not ((ROOT / path).exists() or ((ROOT / name).parent / path).exists()):
                missing.append((name, path))
    assert missing == []
