"""`mpreg topology`: the tree of the whole federation, with round trips and instances as the node knows them."""

from collections import defaultdict
from typing import TYPE_CHECKING

from mpreg_cli.common.federation import TIERS, is_old, members_of
from mpreg_cli.common.http import Answer, NodeHttp
from mpreg_cli.common.options import API_URL, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import age, cell, millis, standing
from mpreg_cli.common.watch_option import WatchOption, watchable
from mpreg_cli.program.options import OutputOption
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from rich.text import Text
    from rich.tree import Tree


@watchable
def command(
    api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None, watch: WatchOption = None
) -> None:
    """Draw the tree of all hubs, members and instances of the federation.

    Example: mpreg topology --output json
    """
    show(read, draw, Asked(api, token, output, watch))


def read(node: NodeHttp) -> Answer:
    """Read the node's own view, and all hubs' reports of their pools. Only those know the nodes of other pools."""
    known, pools = node.get("/api/topology"), node.get("/api/federation")["pools"]
    told = members_of(pools)
    for each in known["nodes"]:
        if not each["is_member"]:
            each["status"] = told[each["id"]]["status"] if each["id"] in told else "unknown"
    return {**known, "federation": pools}


def draw(answer: Answer) -> Tree:
    """The tree by parents. A node whose parent is not known here hangs from the top, higher tiers first."""
    from rich.tree import Tree

    nodes = {node["id"]: node for node in answer["nodes"]}
    for name, member in members_of(answer["federation"]).items():
        nodes.setdefault(name, member)
    rtts = {edge["to"]: edge.get("rtt_ms") for edge in answer["edges"]}
    instances: dict[str, list[Answer]] = defaultdict(list)
    for instance in answer["clusters"]:
        instances[instance.get("node") or instance["hub"]].append(instance)
    below: dict[str, list[str]] = defaultdict(list)
    for name, node in nodes.items():
        parent = node["parent"]
        below[parent if parent in nodes and parent != name else ""].append(name)

    registered = sum(not _is_node(instance) for instance in answer["clusters"])
    listed = f", {_count(registered, 'instance')}" if registered else ""
    tree = Tree(f"federation: {_count(len(nodes), 'node')}{listed}")
    drawn: set[str] = set()

    def hang(branch: Tree, names: list[str]) -> None:
        for name in sorted(set(names) - drawn, key=lambda name: (TIERS.index(nodes[name]["tier"]), name)):
            drawn.add(name)
            twig = branch.add(_node(nodes[name], rtts.get(name), len(below[name]), len(instances[name])))
            for instance in sorted(instances.pop(name, ()), key=lambda instance: str(instance["id"])):
                twig.add(_instance(instance))
            hang(twig, below.pop(name, []))

    hang(tree, below.pop("", []))
    while astray := sorted(nodes.keys() - drawn):  # parents can form a cycle briefly while a hub moves
        hang(tree, astray[:1])
    for left in list(instances.values()):
        for instance in left:
            tree.add(_instance(instance))
    for pool in answer["federation"]:
        if is_old(pool):
            tree.add(f"pool {clean(pool['id'])} as {clean(pool['seen_by'])} reported it {age(pool['at'])} ago")
    return tree


def _node(node: Answer, rtt_ms: float | None, children: int, instances: int) -> Text:
    """Render a node. A hub's summary has only the counts of its subtree, and the failed nodes."""
    label = cell(node["id"])
    label.stylize("bold")
    label.append(f"  {clean(node['tier'])}, {clean(node['region'])}  ")
    label.append_text(cell(standing(node)))
    if rtt_ms is not None:
        label.append(f"  {millis(rtt_ms)}", style="dim")
    for key, listed, one, many in (
        ("children", children, "child", "children"),
        ("clusters", instances, "instance", ""),
    ):
        unlisted = (node.get(key) or 0) - listed
        if unlisted > 0:
            more = "more " if listed else ""
            label.append(f"  {_count(unlisted, more + one, many and more + many)}", style="dim")
    if failed := node.get("failed"):
        label.append(f"  failed below it: {clean(', '.join(failed))}", style="bold red")
    return label


def _is_node(instance: Answer) -> bool:
    """True for a node's implicit instance, which has the services of the node and its programs."""
    return bool(instance["id"] == instance.get("node"))


def _instance(instance: Answer) -> Text:
    services = clean(", ".join(instance["services"]))
    if _is_node(instance):
        return cell(f"serves {services}")
    label = cell(f"instance {instance['id']}")
    label.append(f"  {services}  ")
    label.append_text(cell(instance["status"]))
    return label


def _count(number: int, one: str, many: str = "") -> str:
    return f"{number} {one if number == 1 else many or one + 's'}"
