"""A firewall that forgets the open connections of a host, and lets new ones pass."""

import shutil
import subprocess

import pytest

RULES = """flush ruleset
table ip forgetful {
    set known { type inet_service . inet_service; flags dynamic; }
    chain in {
        type filter hook input priority 0;
        tcp flags & syn != 0 add @known { tcp sport . tcp dport }
        tcp sport . tcp dport != @known drop
    }
}
"""


def forget_connections(*namespaces):
    if shutil.which("nft") is None:
        pytest.skip("the command `nft` is not installed (Debian: apt-get install nftables)")
    for namespace in namespaces:
        subprocess.run(("ip", "netns", "exec", namespace, "nft", "-f", "-"), input=RULES, text=True, check=True)
