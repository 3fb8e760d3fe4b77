"""Which versions a requirement takes."""

import pytest

from mpreg_core import ConfigError
from mpreg_node.config.requirements import normalised, parse_requirement


@pytest.mark.parametrize(
    ("requirement", "accepted", "refused"),
    [
        ("a", ["0.1", "99", "weird"], []),
        ("a>=1.2,<2", ["1.2", "1.2.0", "1.10", "1.99.1", "1.2.post1"], ["1.1.9", "2", "2.0.0", "1.2rc1", "weird"]),
        ("a == 1.0", ["1", "1.0", "1.0.0", "v1.0", "1.0+local"], ["1.0.1", "1.0a1", "1.0.post1"]),
        ("a!=1.5", ["1.4", "1.6"], ["1.5", "1.5.0"]),
        ("a>1,<=2", ["1.0.1", "2.0"], ["1", "2.0.1"]),
        ("a<1.0.dev3", ["0.9", "1.0.dev2"], ["1.0.dev3", "1.0a1"]),
        ("a~=1.4", ["1.4", "1.9.2"], ["1.3", "2.0"]),
        ("a==1.*", ["1", "1.7.2"], ["0.9", "2"]),
    ],
)
def test_a_requirement_takes_the_versions_it_names(requirement: str, accepted: list[str], refused: list[str]) -> None:
    versions = parse_requirement(requirement).specifier
    assert [each for each in accepted + refused if versions.contains(each, prereleases=True)] == accepted


@pytest.mark.parametrize("text", ["a sha256:12", f"a sha256:{'g' * 64}", f"sha256:{'0' * 64}"])
def test_a_hash_of_another_form_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="perhaps with a hash as `mpreg plugins list --no-import` prints it"):
        parse_requirement(text)


@pytest.mark.parametrize(
    "text",
    ["", ">=1", "a>=", "a>=x", "a~1", "a 1", "a>=1 <2", "-a", "a[extra]>=1", "a @ http://x", "a; python_version>'3'"],
)
def test_a_requirement_of_another_form_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="expected a distribution and versions"):
        parse_requirement(text)


def test_names_compare_as_distributions_do() -> None:
    assert normalised("Mpreg_Consensus.Raft") == normalised("mpreg-consensus--raft")
