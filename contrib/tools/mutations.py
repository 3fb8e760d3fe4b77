"""The single mistakes that can be made in a source, and how one gets into a function that is in memory already.

Code that runs while it is imported is never changed: tables of a module, defaults of parameters, decorators.
"""

import ast
import difflib
import gc
import importlib
import inspect
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]

# --- what can be changed ---

# Between two operands, this becomes that.
SWAPS: dict[type[ast.AST], tuple[bytes, bytes]] = {
    ast.Lt: (b"<", b"<="),
    ast.LtE: (b"<=", b"<"),
    ast.Gt: (b">", b">="),
    ast.GtE: (b">=", b">"),
    ast.Eq: (b"==", b"!="),
    ast.NotEq: (b"!=", b"=="),
    ast.Is: (b"is", b"is not"),
    ast.IsNot: (b"is not", b"is"),
    ast.In: (b"in", b"not in"),
    ast.NotIn: (b"not in", b"in"),
    ast.Add: (b"+", b"-"),
    ast.Sub: (b"-", b"+"),
    ast.And: (b"and", b"or"),
    ast.Or: (b"or", b"and"),
}
# A nanosecond more or less is no mistake, so a comparison of times is turned instead.
TURNS: dict[type[ast.AST], tuple[bytes, bytes]] = {
    ast.Lt: (b"<", b">"),
    ast.LtE: (b"<=", b">"),
    ast.Gt: (b">", b"<"),
    ast.GtE: (b">=", b"<"),
}
COMPOUND = (ast.If, ast.For, ast.AsyncFor, ast.While, ast.With, ast.AsyncWith, ast.Try, ast.TryStar, ast.Match)
DROPPED = b"if False: "


class Change(NamedTuple):
    """One mistake: `text` replaces the bytes from `start` to `end`."""

    path: str
    start: int
    end: int
    text: bytes
    function: tuple[int, str]  # first line and name of the outermost function
    block: int  # line of the probe that says whether a test gets here

    def apply(self, source: bytes) -> bytes:
        return source[: self.start] + self.text + source[self.end :]

    def line(self, source: bytes) -> int:
        return source.count(b"\n", 0, self.start) + 1

    def diff(self, source: bytes) -> str:
        """The changed lines, below `path:line`."""
        old, new = (text.decode().splitlines() for text in (source, self.apply(source)))
        return "\n".join(
            [f"{self.path}:{self.line(source)}", *list(difflib.unified_diff(old, new, n=0, lineterm=""))[3:]]
        )


def blocks(tree: ast.AST) -> Iterator[tuple[list[ast.stmt], int, int]]:
    """Stretches of statements that run one after the other: the list that holds them, from where, to where."""
    for node in ast.walk(tree):
        for field in ("body", "orelse", "finalbody"):
            body = getattr(node, field, None)
            if isinstance(body, list) and body:
                ends = [index + 1 for index, statement in enumerate(body) if isinstance(statement, COMPOUND)]
                for start, end in pairwise(sorted({0, *ends, len(body)})):
                    yield body, start, end


def functions(tree: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    """The functions and methods that are in no other function."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node
        else:
            yield from functions(node)


class Finder:
    """Finds every change that could be made in one file."""

    def __init__(self, path: str, source: bytes) -> None:
        self.path = path
        self.source = source
        self.lines = [0]
        for line in source.splitlines(keepends=True):
            self.lines.append(self.lines[-1] + len(line))

    def changes(self) -> Iterator[Change]:
        tree = ast.parse(self.source)
        probes = {body[index]: body[start].lineno for body, start, end in blocks(tree) for index in range(start, end)}
        for function in functions(tree):
            first = min([function.lineno, *(decorator.lineno for decorator in function.decorator_list)])
            for node, block in self.walk(function, function.lineno, probes):
                if node is not function.body[-1] or not isinstance(node, ast.Return):
                    for start, end, text in self.edits(node):
                        yield Change(self.path, start, end, text, (first, function.name), block)

    def walk(self, node: ast.AST, block: int, probes: dict[ast.stmt, int]) -> Iterator[tuple[ast.AST, int]]:
        """The nodes in which a mistake would matter: no annotations, defaults, assertions, logs or texts of errors."""
        if isinstance(node, ast.stmt):
            block = probes.get(node, block)
        called = ast.unparse(node).partition("(")[0]
        if isinstance(node, ast.Assert | ast.JoinedStr) or "logger." in called or called.startswith("_log."):
            return
        if isinstance(node, ast.Raise) and ast.unparse(node).startswith("raise AssertionError"):
            return
        yield node, block
        inside: Iterable[ast.AST | None] = ast.iter_child_nodes(node)
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                inside = node.body
            case ast.AnnAssign():
                inside = [node.value]
            case ast.Raise():
                inside = []
            case ast.Compare() | ast.BinOp() if is_time(node):
                inside = [operand for operand in inside if not isinstance(operand, ast.Constant)]
        for child in inside:
            if child is not None:
                yield from self.walk(child, block, probes)

    def edits(self, node: ast.AST) -> Iterator[tuple[int, int, bytes]]:
        """What may be written instead of a node, or of a piece of it."""
        match node:
            case ast.Compare(left=left, ops=[operator], comparators=[right]):
                yield from self.between(left, right, operator)
            case ast.BinOp(left=left, op=operator, right=right):
                yield from self.between(left, right, operator)
            case ast.BoolOp(op=operator, values=values):
                for left, right in pairwise(values):
                    yield from self.between(left, right, operator)
                for value in values:
                    yield *self.span(value), b"True" if isinstance(operator, ast.And) else b"False"
            case ast.Constant(value=bool() as value):
                yield *self.span(node), str(not value).encode()
            case ast.Constant(value=int() | float() as value):
                yield *self.span(node), str(value + 1).encode()
            case ast.Call(func=ast.Name(id="min" | "max" as name) as called):
                yield *self.span(called), b"max" if name == "min" else b"min"
            case ast.If(test=test) | ast.IfExp(test=test) | ast.comprehension(ifs=[test]):
                start, end = self.span(test)
                yield start, end, b"not (" + self.source[start:end] + b")"
            case ast.stmt() if droppable(node):
                start, _ = self.span(node)
                yield start, start, DROPPED

    def between(self, left: ast.expr, right: ast.expr, operator: ast.AST) -> Iterator[tuple[int, int, bytes]]:
        swaps = TURNS if is_time(left) or is_time(right) else {}
        old, new = {**SWAPS, **swaps}.get(type(operator), (b"", b""))
        start = self.source.find(old, self.span(left)[1], self.span(right)[0])
        if old and start >= 0:
            yield start, start + len(old), new

    def span(self, node: ast.expr | ast.stmt) -> tuple[int, int]:
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        return self.lines[node.lineno - 1] + node.col_offset, self.lines[node.end_lineno - 1] + node.end_col_offset


def is_time(node: ast.expr) -> bool:
    """Whether a name in it says that it is about nanoseconds."""
    names = (getattr(inner, "id", getattr(inner, "attr", "")) for inner in ast.walk(node))
    return any(name.lower().endswith("_ns") for name in names)


def droppable(node: ast.stmt) -> bool:
    """Whether the function still runs without this statement. Then it forgets something, or keeps an old value."""
    match node:
        case ast.Expr(value=value):
            return not isinstance(value, ast.Constant)
        case ast.Assign(targets=[ast.Name(id=name)], value=value):
            return any(isinstance(inner, ast.Name) and inner.id == name for inner in ast.walk(value))
        case ast.Assign(targets=[ast.Attribute() | ast.Subscript()]):
            return True
    return isinstance(node, ast.AugAssign | ast.Delete | ast.Return | ast.Raise | ast.Continue | ast.Break)


# --- new code for functions that exist ---


def codes(code: CodeType) -> Iterator[tuple[tuple[int, str], CodeType]]:
    """The code of each outermost function of a module, by its first line and name."""
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            if inner.co_flags & 1:  # CO_OPTIMIZED: a function, and not the body of a class
                yield (inner.co_firstlineno, inner.co_name), inner
            else:
                yield from codes(inner)


def give(function: FunctionType, code: CodeType) -> None:
    """Replaces a function's code. What `types.coroutine` made awaitable stays so."""
    kept = function.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE
    function.__code__ = code.replace(co_flags=code.co_flags | kept)


class Code:
    """The functions of the parts as they are in memory, and their sources."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self.sources = {path.relative_to(ROOT).as_posix(): path.read_bytes() for path in paths}
        for name in self.sources:
            parts = Path(name).with_suffix("").parts
            importlib.import_module(".".join(parts[2:] if parts[0] == "plugins" else parts).removesuffix(".__init__"))
        self.functions: dict[tuple[str, tuple[int, str]], list[FunctionType]] = defaultdict(list)
        gc.unfreeze()  # `tests/conftest.py` has frozen them, and `gc` does not list what is frozen
        for thing in gc.get_objects():
            if isinstance(thing, FunctionType):
                code = thing.__code__
                name = code.co_filename.removeprefix(f"{ROOT}/")
                if name in self.sources:
                    self.functions[name, (code.co_firstlineno, code.co_name)].append(thing)
        gc.freeze()

    def changed(self, change: Change) -> CodeType | None:
        """The function's new code; None if it cannot run, or if nothing in memory would use it."""
        found = self.functions.get((change.path, change.function))
        try:
            module = compile(change.apply(self.sources[change.path]), change.path, "exec", dont_inherit=True)
        except SyntaxError:
            return None
        new = dict(codes(module)).get(change.function)
        return new if found and new and new.co_freevars == found[0].__code__.co_freevars else None

    def plant(self, change: Change) -> None:
        new = self.changed(change)
        assert new is not None
        for function in self.functions[change.path, change.function]:
            give(function, new)

    def probes(self) -> list[tuple[FunctionType, CodeType]]:
        """Code for each function that calls `_reached("path:line")` in each block."""
        found = []
        for path, source in self.sources.items():
            tree = ast.parse(source)
            for function in functions(tree):
                for body, start, _ in sorted(blocks(function), key=lambda block: -block[1]):
                    probe = ast.parse(f"_reached('{path}:{body[start].lineno}')").body[0]
                    body.insert(start, ast.copy_location(probe, body[start]))
            for key, new in codes(compile(ast.fix_missing_locations(tree), path, "exec", dont_inherit=True)):
                found += [(old, new) for old in self.functions.get((path, key), ())]
        return found
