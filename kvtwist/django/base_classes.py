"""Finds the bases of a class in its source code, because an import could have side effects."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from pathlib import Path


def may_extend(path: str, base: str) -> bool:
    """Return whether the class at the dotted *path* is or extends *base*, or that cannot be told.

    No class of Django or of Python extends *base*.
    """
    try:
        return _extends(path, base)
    except Exception:  # any text can be in *path*, and any finder in `sys.meta_path`
        return True


def _extends(path: str, base: str) -> bool:
    module, _, name = path.rpartition(".")
    if path == base or module.partition(".")[0] in ("django", "builtins"):
        return path == base
    spec = _spec(module)
    tree = ast.parse(Path(spec.origin or "").read_bytes())
    imported = dict(_imports(tree, spec))
    classes = [each for each in ast.walk(tree) if isinstance(each, ast.ClassDef)]
    own = {each.name: f"{module}.{each.name}" for each in classes}
    if name not in own:
        return _extends(imported[name], base)
    paths = {"object": "builtins.object"} | own | imported
    written = (ast.unparse(one) for each in classes if each.name == name for one in each.bases)
    parts = (each.partition(".") for each in written)
    return any(_extends(paths[first] + dot + rest, base) for first, dot, rest in parts)


def _spec(module: str) -> ModuleSpec:
    """`find_spec` alone would import the packages above *module*."""
    package, *names = module.split(".")
    spec = find_spec(package)
    for name in names:
        if spec is not None:
            spec = PathFinder.find_spec(name, spec.submodule_search_locations or [])
    if spec is None:
        raise ModuleNotFoundError(module)
    is_package = spec.submodule_search_locations is not None
    return ModuleSpec(module, None, origin=spec.origin, is_package=is_package)


def _imports(tree: ast.Module, spec: ModuleSpec) -> Iterator[tuple[str, str]]:
    """Yield each imported name with its dotted path."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            source = resolve_name("." * node.level + (node.module or ""), spec.parent)
            yield from ((each.asname or each.name, f"{source}.{each.name}") for each in node.names)
        elif isinstance(node, ast.Import):
            for each in node.names:
                package = each.name.partition(".")[0]
                yield (each.asname, each.name) if each.asname else (package, package)
