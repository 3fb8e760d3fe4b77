"""A configuration as people type and save it gives the same result as a clean one, or a message with the cause."""

import json
import re
from typing import Annotated

import pytest
from msgspec import Meta, Struct

from mpreg_node.config.decode import Decoder, describe
from mpreg_node.config.load import read_config
from mpreg_node.config.problems import ConfigProblems
from mpreg_node.config.values import values

CLEAN = "# Zürich\nnode:\n  id: a\n  tags: {city: Zürich}\nnetwork:\n  listen_port: 16080\n"
AS_DATA = {"node": {"id": "a", "tags": {"city": "Zürich"}}, "network": {"listen_port": 16080}}
SECRET = "0123456789abcdef0123456789abcdef"


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(content, **env):
        (tmp_path / "f.yaml").write_bytes(content if isinstance(content, bytes) else content.encode())
        return read_config("f.yaml", env={"HOME": "/home/ann", "MPREG_HUB_TIER": "global", **env})

    return read


def value_of(key, config):
    return values(config)[tuple(key.split("."))]


@pytest.mark.parametrize(
    "content",
    [
        CLEAN.encode("utf-8-sig"),
        CLEAN.replace("\n", "\r\n"),
        CLEAN.replace("\n", "\r"),
        CLEAN.replace("\n", "\t\n"),
        CLEAN.replace("\n", "\t# why\n\t\n"),
        CLEAN.replace(": ", ":\t"),
        CLEAN.replace(" ", "\u00a0"),
        CLEAN.replace("network", "\ufeffnetwork"),
        CLEAN.replace("16080", '"16080"'),
        CLEAN.replace("16080", "16_080"),
        f"---\n{CLEAN}---\n",
        f"---\n# a template left this\n---\n{CLEAN}...\n\x1a",
        f"{CLEAN}federation:\n  seeds:\n  peers:\nplugins:\n  options:\n",
        json.dumps(AS_DATA, indent="\t"),
        "x-a: &a {id: a}\nx-b: &b {id: b, tags: {city: Zürich}}\nnode: {<<: [*a, *b]}\nnetwork: {listen_port: 16080}",
        "x-ports: &ports {listen_port: 1, x: '${UNSET}'}\n" + CLEAN,
        CLEAN.replace("  listen_port: 16080", "  listen_port: 16080\n  <<: {listen_port: 1}"),
    ],
    ids=lambda content: ascii(content)[:30],
)
def test_an_ordinary_file_gives_the_result_of_a_clean_one(read, content):
    config, problems = read(content)
    assert problems == []
    assert values(config) == values(read(CLEAN)[0])


@pytest.mark.parametrize(
    ("raw", "line", "cause"),
    [
        (CLEAN.encode("cp1252"), 1, "Windows-1252"),
        ("node:\n  tags: {a: Москва}".encode("cp1251"), 2, "another encoding"),
        (b"node: {id: a}\n" + "network: {}\r\n".encode("utf-16-le"), 2, "PowerShell's >>"),
        (CLEAN.encode("utf-16"), 1, "UTF-16"),
        ("node: {id: a}".encode("utf-16-be"), 1, "NUL bytes"),
        (CLEAN.encode("utf-32"), 1, "another encoding"),
    ],
    ids=ascii,
)
def test_a_file_in_another_encoding_is_refused_with_its_line_and_the_remedy(read, raw, line, cause):
    with pytest.raises(ConfigProblems, match=f"f.yaml:{line}: expected UTF-8 text, .*{cause}.*save the whole"):
        read(raw)


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [
        ("node: {id: 1}", "node.id", "1"),
        ("node: {tags: {rack: 12}}", "node.tags.rack", "12"),
        ("node: {tags: {version: 1.10}}", "node.tags.version", "1.10"),
        ("node: {tags: {gpu: yes}}", "node.tags.gpu", "yes"),
        ("node: {tags: {batch: 1_000}}", "node.tags.batch", "1_000"),
        ("node: {tags: {wait: 30s}}", "node.tags.wait", "30s"),
        ('{"node": {"tags": {"a": "\\ud83d\\ude00"}}}', "node.tags.a", "\U0001f600"),
        ('node: {tags: {a: "x\ty"}}', "node.tags.a", "x\ty"),
        ("node: {goes_home: 'false'}", "node.goes_home", False),
        ("node: {drain_timeout: 500ms}", "node.drain_timeout", 0.5),
        ("node: {drain_timeout: 1m30s}", "node.drain_timeout", 90),
        ("node: {drain_timeout: 1.5 h}", "node.drain_timeout", 5400),
        ("node: {drain_timeout: '${T:-2m}'}", "node.drain_timeout", 120),
        ("recorder: {minutes: 90s}", "recorder.minutes", 1.5),
        ("recorder: {bytes_max: 256MiB}", "recorder.bytes_max", 256 << 20),
        ("recorder: {bytes_max: 1.5 GB}", "recorder.bytes_max", 1_500_000_000),
        ("recorder: {bytes_max: 64Mi}", "recorder.bytes_max", 64 << 20),
        ("recorder: {bytes_max: 2e6}", "recorder.bytes_max", 2_000_000),
        ("federation: {seeds: 'a:1'}", "federation.seeds", ("a:1",)),
        ("node: {data_dir: ~/mpreg}", "node.data_dir", "/home/ann/mpreg"),
        ("node: {data_dir: $HOME/data}", "node.data_dir", "/home/ann/data"),
        ("node: {data_dir: /srv/$ZONE/data}", "node.data_dir", "/srv/z1/data"),
        ("node: {data_dir: /mnt/c$/a$b}", "node.data_dir", "/mnt/c$/a$b"),
        ("node: {data_dir: '${A:-${HOME}}/data'}", "node.data_dir", "/home/ann/data"),
        ("node: {data_dir: '${A:-~}/data'}", "node.data_dir", "/home/ann/data"),
        ("node: {region: '${ZONE:-${UNSET}}'}", "node.region", "z1"),
        ("node: {region: '${A:-${B:-${ZONE}}-b}'}", "node.region", "z1-b"),
        ("node: {region: 'r${EMPTY-x}'}", "node.region", "r"),
        ("plugins: {options: {a: {audit_file: ~/log}}}", "plugins.options.a.audit_file", "/home/ann/log"),
    ],
)
def test_a_value_means_what_its_author_meant(read, text, key, value):
    config, problems = read(text, ZONE="z1", EMPTY="")
    assert problems == []
    assert value_of(key, config) == value


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("network: {advertise_host: 'hub-1:16080'}", "expected a host without a port"),
        ("network: {listen_host: '[::1]'}", "without brackets"),
        ("network: {advertise_host: $POD_IP}", "only ${NAME} is expanded"),
        ("federation: {seeds: [$(SEED)]}", "only ${NAME} is expanded"),
        ("federation: {seeds: 'a:1,b:2'}", "expected a list"),
        ("network: {listen_port: 08080}", "a leading zero may mean octal"),
        ("network: {listen_port: 30s}", "this key has no unit"),
        ("node:\n  drain_timeout: 1,500", "a comma is ambiguous"),
        ("node: {drain_timeout: 5MiB}", "write seconds, or a duration"),
        ("node: {drain_timeout: 1M}", "write seconds, or a duration"),
        ("recorder: {bytes_max: 256m}", "write bytes, or a size"),
        ("node: {data_dir: $DATA/x}", "environment variable DATA is not set"),
        ("node: {data_dir: no}", "YAML reads yes, no"),
        ("node: {region: '${A:-${B}}'}", "environment variable B is not set"),
        ("node: {region: '${A:?name the region}'}", "A is not set: name the region"),
        ("node:\n\tid: a", "indent with spaces"),
        ("node: {}\n---\nnetwork: {}", "remove the ---"),
        ("node: &n {<<: *n}", "nested deeper"),
        ('node: {tags: {a: "\\ud83d"}}', "without its second half"),
    ],
)
def test_an_ambiguous_value_gets_a_message_with_the_cause(read, text, cause):
    try:
        problems = read(text)[1]
    except ConfigProblems as error:
        problems = error.problems
    (problem,) = problems
    assert cause in problem.message
    assert problem.line


@pytest.mark.slow
def test_merge_keys_cannot_multiply_the_work(read):
    levels = "".join(f"x-{n + 1}: &a{n + 1} {{<<: [{', '.join([f'*a{n}'] * 9)}]}}\n" for n in range(12))
    with pytest.raises(ConfigProblems, match="values with aliases expanded"):
        read("x-0: &a0 {id: a}\n" + levels)


@pytest.mark.slow
def test_variables_of_an_environment_file_lose_carriage_returns_and_quotes(read):
    clean = {
        "MPREG_NODE_ID": "a",
        "MPREG_DATA_DIR": "~/data",
        "MPREG_METRICS_PORT": "9191",
        "MPREG_METRICS_ENABLED": "false",
        "MPREG_NETWORK__ADVERTISE_HOST": "hub-1",
        "MPREG_FEDERATION__SEEDS": "a:1,b:2",
    }
    text = "node: {tags: {a: '${ZONE}-x'}}\nsecurity: {authentication: {secret_key: '${SECRET}'}}"
    expected = values(read(text, **clean, ZONE="z", SECRET=SECRET)[0])
    assert expected["node", "data_dir"] == "/home/ann/data"
    for form in ("{}\r", '"{}"', "'{}'\r", "{}\n", "{} "):
        typed = {name: form.format(value) for name, value in clean.items()}
        config, problems = read(text, **typed, ZONE="z\r", SECRET=f"{SECRET}\r", MPREG_REGION="\r")
        assert (values(config), problems) == (expected, [])


@pytest.mark.parametrize("secret", ["~/x7Kq9$HOME/3fA8bZ1cD5eG2hJ6kL0mN4pR", f'"{SECRET}"', f"{SECRET}\n", "1_0" * 11])
def test_a_secret_keeps_every_character(read, secret):
    in_file = read(json.dumps({"security": {"authentication": {"secret_key": secret}}}))
    in_variable = read("", MPREG_SECURITY__AUTHENTICATION__SECRET_KEY=secret)
    for config, problems in (in_file, in_variable):
        assert (config.security.authentication.secret_key, problems) == (secret, [])


@pytest.mark.parametrize(
    "written", ["~", "~/mpreg", "$HOME", "$HOME/data", "$UNSET/data", "data\r", " data ", '"data"']
)
def test_a_data_directory_under_the_literal_name_prevents_a_start(read, tmp_path, written):
    (tmp_path / written).mkdir(parents=True)
    (problem,) = read("", MPREG_DATA_DIR=written)[1]
    assert re.search(f"{re.escape(repr(str(tmp_path / written)))} exists .*; move it to ", problem.message)


@pytest.mark.parametrize(
    ("written", "made", "target"),
    [
        ("${A:-${ZONE}}/d", "${ZONE}/d", "'z/d'"),
        ("${A:-${B}}", "${B}", "a path without $"),
        ("${ZONE:-${B}}/d", "z}/d", "'z/d'"),
    ],
)
def test_a_data_directory_with_a_nested_variable_in_its_name_prevents_a_start(read, tmp_path, written, made, target):
    (tmp_path / made).mkdir(parents=True)
    (problem,) = read(f"node:\n  data_dir: {written}", ZONE="z")[1]
    assert (made in problem.message, f"move it to {target}" in problem.message) == (True, True)


@pytest.mark.parametrize(("written", "made"), [("'d '", "d "), ("d/$X1", "d/$X1")])
def test_a_doubtful_data_directory_that_the_node_has_made_stays_in_use(read, tmp_path, written, made):
    (tmp_path / made).mkdir(parents=True)
    config, problems = read(f"node:\n  data_dir: {written}")
    assert (config.node.data_dir, problems) == (made, [])
    (warning,) = config.warnings
    assert "; rename it" in warning.message, "a change of the key alone would start an empty node"


@pytest.mark.parametrize(
    ("key", "written", "value", "cause"),
    [
        ("security.authentication.secret_key", f"{SECRET}\u00a0", f"{SECRET}\u00a0", "no-break space"),
        ("security.authentication.secret_key", f"\u00a0{SECRET}", f"\u00a0{SECRET}", "no-break space"),
        ("security.authentication.secret_key", f"{SECRET}\u00a0#1", f"{SECRET}\u00a0#1", "no-break space"),
        ("node.tags.note", "a:\u00a0b\u00a0", "a:\u00a0b\u00a0", "no-break space"),
        ("plugins.options.a.password", "1234\u00a0", "1234\u00a0", "no-break space"),
        ("node.data_dir", "/srv/a\u00a0", "/srv/a\u00a0", "no-break space"),
        ("node.data_dir", "' /srv/a '", " /srv/a ", "a space or a quote in ' /srv/a ' counts"),
        ("node.data_dir", "/srv/$X1", "/srv/$X1", "X1 is not set"),
        ("node.tags.greeting", "${A:-hello ${user}}", "hello ${user}", "stays as text"),
    ],
    ids=ascii,
)
def test_a_doubtful_value_is_used_as_written_with_a_warning(read, key, written, value, cause):
    config, problems = read("\n".join(f"{' ' * at}{name}:" for at, name in enumerate(key.split("."))) + f" {written}")
    assert (value_of(key, config), problems) == (value, [])
    (warning,) = config.warnings
    assert (warning.path, cause in warning.message, SECRET in warning.message) == (key, True, False)


def test_a_no_break_space_is_dropped_only_beside_a_value_that_cannot_have_one(read):
    text = f"node:\n  id: a\nnetwork:\n  listen_port: 1\nsecurity:\n  authentication:\n    secret_key: {SECRET}\n"
    config, problems = read(re.sub(r"(?<!:)\n", "\u00a0\n", text))
    assert (config.node.id, config.network.listen_port, problems) == ("a", 1, [])
    assert config.security.authentication.secret_key == f"{SECRET}\u00a0"


def test_an_issuer_keeps_the_quotes_that_its_tokens_have(read):
    text = f"security: {{authentication: {{secret_key: {SECRET}}}}}"
    config, _ = read(text, MPREG_SECURITY__AUTHENTICATION__ISSUER='"shop"')
    assert config.security.authentication.issuer == '"shop"'
    assert "quotes" in config.warnings[0].message


def test_a_variable_without_braces_in_a_tag_is_a_warning(read):
    config, _ = read("node: {tags: {zone: $ZONE}}", ZONE="z")
    assert config.node.tags == {"zone": "$ZONE"}
    assert "write ${ZONE}" in config.warnings[0].message


class Options(Struct):
    poll_interval: float | None = None
    timeout_ms: int = 0
    max_message_size: int = 0
    batch_size: int = 0
    eject_after: int = 0
    patience: Annotated[float, Meta(extra={"unit": "seconds"})] = 0
    label: str = ""


def test_the_name_of_a_plugins_option_gives_its_unit():
    decoder = Decoder({})
    given = {"poll_interval": "250ms", "timeout_ms": "2s", "max_message_size": "64KiB", "patience": "1d", "label": "5s"}
    assert decoder.struct(Options, given, ()) == Options(0.25, 2000, 65536, 0, 0, 86400, "5s")
    decoder.struct(Options, {"batch_size": "1KiB", "eject_after": "5s", "timeout_ms": "1us"}, ())
    assert [problem.path for problem in decoder.problems] == ["batch_size", "eject_after", "timeout_ms"]


@pytest.mark.parametrize(
    ("bounds", "words"),
    [(Meta(gt=0.0, le=77.0), "a number > 0 and <= 77"), (Meta(ge=0.0, le=10.05), "a number from 0 to 10.05")],
)
def test_a_whole_bound_is_told_without_a_fraction(bounds, words):
    assert describe(Annotated[float, bounds]) == words


def test_a_comment_behind_a_path_in_an_environment_file_is_refused(read):
    (problem,) = read("", MPREG_DATA_DIR="/var/lib/mpreg # on the SSD")[1]
    assert "got one with a comment" in problem.message
