"""A mistake in a role is refused with its line, and is never read as a wider grant."""

import pytest

from mpreg_cli.run.validate import validate
from mpreg_node import authorization_of
from mpreg_node.config.load import read_config
from mpreg_node.config.problems import ConfigProblems

FILE = """\
node: {{id: hub, hub_tier: global}}
security:
  {security}
  authorization:
    {section}
    roles:
      pay: {{serve: ["pay.#"]}}
      {name}:
        publish: [blog.news]
        {grant}
"""
SECTION, ROLES, NAME, GRANT = 5, 6, 8, 10
JWT = f"authentication: {{secret_key: {'9f3b7c1d' * 8}}}"
VARIABLE = "MPREG_SECURITY__AUTHORIZATION__ROLES__"


@pytest.fixture
def read(tmp_path):
    def read(grant="", name="blog", section="", security=JWT, env=None):
        file = tmp_path / "hub.yaml"
        file.write_text(FILE.format(grant=grant, name=name, section=section, security=security))
        try:
            return read_config(file, env={"EMPTY": "", "BLANK": "\r\n", "TEAM": "blog"} | (env or {}))
        except ConfigProblems as error:
            return None, error.problems

    return read


@pytest.mark.parametrize(
    ("grant", "words"),
    [
        ("cal: [pay.charge]", "did you mean 'call'"),
        ("deny: [pay.refund]", "unknown key"),
        ("publish: ['#']", "duplicate key"),
        *((f"call: ['{it}']", "one pattern") for it in ("", "pay.", "pay*", "#.pay", "pay.>", "a..b", "a b", "a,b")),
        *((f"read: ['{it}']", "without wildcards") for it in ("*", "#", "blog/*", "blog/#", "blog.>")),
        *((f'write: ["{it}"]', "invisible") for it in (" ", r"\n", r"\r", r"a\u200b", r"\u201cblog/\u201d")),
        *((f"serve: ['{it}']", "reserved") for it in ("mpreg.#", "body.pay", "body-parts.#")),
        *((f"read: {it}", "expected a list") for it in ("''", "true", "0", "{}", "a/, b/")),
        *((f"read: [{it}]", "expected a text") for it in ("null", "true", "[]")),
        *((f"read: ['{it}']", "variable") for it in ("${UNSET}", "${EMPTY}", "a/${EMPTY}", "${BLANK}", "${UNSET:-}")),
        *((f"enforce: {it}", "true or false") for it in ("''", "[]", "maybe")),
        ("write: [mpreg.locks/blog]", "grant `lock`"),
        (f"call: [{'a' * 257}]", "at most 256"),
    ],
)
def test_a_wrong_grant_is_refused_with_its_line(read, grant, words):
    _, (problem,) = read(grant)
    assert problem.line == GRANT
    assert words in problem.message


def test_each_item_of_a_list_has_its_own_line(read):
    _, problems = read("call:\n        - a..b\n        - good\n        - bad*")
    assert [it.line for it in problems] == [GRANT + 1, GRANT + 3]


@pytest.mark.parametrize(
    ("given", "line", "words"),
    [
        *(({"name": name}, NAME, "letters, digits") for name in ("a,b", "a*", "'a '", "a" * 64)),
        ({"name": "pay"}, NAME, "duplicate key"),
        ({"name": "Pay"}, NAME, "only by case"),
        *(({"name": name}, NAME, "built-in role") for name in ("viewer", "operator", "admin")),
        *(({"section": f"{key}: [blog]"}, NAME, key) for key in ("admin_roles", "operator_roles")),
        ({"section": "enforce:"}, SECTION, "true or false"),
        ({"section": "rbac_enabled: false"}, ROLES, "full access"),
        ({"security": ""}, ROLES, "full access"),
        ({"security": "authentication: {method: none}"}, ROLES, "full access"),
        ({"name": "my-blog", "env": {f"{VARIABLE}MY_BLOG__PUBLISH": "less"}}, ROLES, "only by case"),
        ({"env": {f"{VARIABLE}BLOG__READ": '["a/"]'}}, 0, "brackets"),
        ({"env": {f"{VARIABLE}BLOG__RAED": "a/"}}, 0, "unknown key"),
    ],
)
def test_a_role_that_would_not_restrict_as_written_is_refused(read, given, line, words):
    _, (problem,) = read(**given)
    assert problem.line == line
    assert words in problem.message


@pytest.mark.parametrize(
    ("given", "prefixes"),
    [
        ({"grant": "read: []"}, ()),
        ({"grant": "enforce:"}, ()),
        ({"grant": "read: blog/"}, ("blog/",)),
        ({"grant": "read: ['${TEAM}/',]"}, ("blog/",)),
        ({"grant": "read: ['']"}, ("",)),
        ({"grant": "read: [old/]", "env": {f"{VARIABLE}BLOG__READ": "a/, ,b/,"}}, ("a/", "b/")),
        ({"env": {f"{VARIABLE}BLOG__READ": '""'}}, ()),
        ({"section": "viewer_roles: [blog]"}, ()),
        ({"section": "listed_roles_only: true"}, ()),
    ],
)
def test_other_spellings_grant_exactly_what_they_say(read, given, prefixes):
    config, problems = read(**given)
    role = authorization_of(config).roles["blog"]
    assert (problems, config.warnings, role.by_verb["read"].all, role.is_enforced) == ([], (), prefixes, True)


@pytest.mark.parametrize(
    ("given", "line", "words"),
    [
        ({"section": "enforce: false"}, SECTION, "only logged"),
        ({"grant": "enforce: false"}, GRANT, "only logged"),
        ({"grant": "serve: [Pay.charge]"}, GRANT, "of the role pay"),
        ({"security": "<<: {tls_enabled: true, cert_file: a, key_file: b, ca_file: c}"}, ROLES, "on this machine"),
    ],
)
def test_a_role_that_may_do_more_than_it_seems_is_a_warning(read, given, line, words):
    config, problems = read(**given)
    (warning,) = config.warnings
    assert not problems
    assert warning.line == line
    assert words in warning.message


@pytest.mark.parametrize("verb", ["read", "write", "lock", "count", "enqueue", "dequeue"])
def test_a_prefix_without_a_separator_is_a_warning(read, verb):
    config, problems = read(f"{verb}: [pay, 1.10, 007, a/, b., 'c:', d-, e_]")
    assert not problems
    assert [it.message.split("'")[1] for it in config.warnings] == ["pay", "1.10", "007"]


@pytest.mark.parametrize("grant", ["call: #", "read:", "subscribe: ~", "read:\n        #  - orders/"])
def test_validate_only_warns_of_an_empty_grant(read, grant, tmp_path, capsys):
    config, problems = read(grant)
    assert (problems, [it.line for it in config.warnings]) == ([], [GRANT])
    assert authorization_of(config).roles["blog"].by_verb[grant.partition(":")[0]].all == ()
    assert validate(str(tmp_path / "hub.yaml"))
    assert capsys.readouterr().err.count("expected a grant") == 1
