"""No distribution writes an exponential backoff of its own: there is `mpreg_core.Backoff`."""

import ast
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
EXEMPT = ("mpreg_core/backoff.py", "plugins/mpreg-node/mpreg_node/security/datagram_cipher.py")  # shifts a bit mask


def is_min(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func) == "min"


def is_exponential(node: ast.AST) -> bool:
    """True for a shift or a power whose exponent is no constant."""
    return (
        isinstance(node, ast.BinOp)
        and isinstance(node.op, ast.LShift | ast.Pow)
        and not isinstance(node.right, ast.Constant)
        and not last_name(node.right).isupper()
    )


def last_name(node: ast.AST) -> str:
    return ast.unparse(node).rpartition(".")[2]


def is_backoff(node: ast.AST) -> bool:
    """True for a capped power, a power with a capped exponent, and a variable that is set to twice itself."""
    match node:
        case ast.Call() if is_min(node):
            return any(map(is_exponential, ast.walk(node)))
        case ast.BinOp():
            return is_exponential(node) and is_min(node.right)
        case ast.AugAssign(op=ast.Mult(), value=ast.Constant(2)):
            return True
        case ast.Assign(targets=[target, *_]):
            products = (it for it in ast.walk(node.value) if isinstance(it, ast.BinOp) and isinstance(it.op, ast.Mult))
            factors = [{last_name(it.left), last_name(it.right)} for it in products]
            return any({"2", last_name(name)} in factors for name in getattr(target, "elts", [target]))
    return False


def backoff_lines(source: str) -> set[int]:
    return {node.lineno for node in ast.walk(ast.parse(source)) if is_backoff(node)}


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("wait = first << min(attempts, 8)", True),
        ("sleep(min(5.0, 0.05 * 2**failures))", True),
        ("wait = min(2 * wait, limit)", True),
        ("unsent, wait = None, min(mine.wait * 2, limit)", True),
        ("self.wait *= 2", True),
        ("size = min(size, 1 << 20)", False),
        ("size = min(size, 1 << BITS)", False),
        ("mask |= 1 << bit", False),
        ("timeout = min(2 * round_trip, limit)", False),
    ],
)
def test_a_planted_backoff_is_found(source: str, is_found: bool) -> None:
    assert bool(backoff_lines(source)) == is_found


def test_no_backoff_is_hand_written() -> None:
    patterns = ("mpreg_core/**/*.py", "plugins/*/mpreg_*/**/*.py", "contrib/mpreg*/**/*.py")
    paths = {path for pattern in patterns for path in ROOT.glob(pattern)} - {ROOT / name for name in EXEMPT}
    found = [f"{path}:{line}" for path in sorted(paths) for line in backoff_lines(path.read_text(encoding="utf-8"))]
    assert found == [], "use mpreg_core.Backoff"
