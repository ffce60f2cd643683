"""`inspect.signature` and `help()` show the constructor of each public class, as its stub and its source declare it."""

import ast
import importlib
import inspect
import pkgutil
import pydoc
import re
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

import fastcore
from tests.support.processes import ROOT

IMMUTABLE_TYPE = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE, which a `cdef class` has.
WITHOUT_SIGNATURE = (BaseException, bytes, int)  # Our subclasses inherit these constructors, which report none.


def public_modules(package: ModuleType) -> Iterator[ModuleType]:
    for found in pkgutil.iter_modules(getattr(package, "__path__", [])):
        if not found.name.startswith("_") and found.name != "tasks":  # That is another name for the client.
            module = importlib.import_module(f"{package.__name__}.{found.name}")
            yield module
            yield from public_modules(module)


def public_classes() -> dict[str, type]:
    classes = {}
    for module in public_modules(fastcore):
        defined = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", defined):
            value = getattr(module, name)
            if isinstance(value, type) and not issubclass(value, WITHOUT_SIGNATURE) and not name.startswith("_"):
                classes[f"{value.__module__}.{name}"] = value
    return classes


CLASSES = public_classes()
COMPILED = {name: cls for name, cls in CLASSES.items() if cls.__flags__ & IMMUTABLE_TYPE}


def source_path(cls: type, suffix: str) -> Path:
    return ROOT.joinpath("src", *cls.__module__.split(".")).with_suffix(suffix)


def stub_signature(cls: type) -> inspect.Signature:
    """Return the signature of the nearest constructor in the stub, without annotations."""
    stub = ast.parse(source_path(cls, ".pyi").read_text())
    bodies = {node.name: node.body for node in stub.body if isinstance(node, ast.ClassDef)}
    for base in cls.__mro__:
        for node in bodies.get(base.__name__, []):
            if isinstance(node, ast.FunctionDef) and node.name in ("__init__", "__new__"):
                for argument in ast.walk(node.args):
                    if isinstance(argument, ast.arg):
                        argument.annotation = None
                function = eval(f"lambda {ast.unparse(node.args)}: None")  # noqa: S307 (our own stub)
                _, *parameters = inspect.signature(function).parameters.values()
                # A constructor that only raises TypeError accepts anything, and shows no parameters.
                only_raises = [parameter.name for parameter in parameters] == ["args", "kwargs"]
                return inspect.Signature([] if only_raises else parameters)
    return inspect.Signature()


def source_defaults(cls: type) -> dict[str, object]:
    """Return the default values that the class's own Cython constructor gives as literals or arithmetic."""
    main = source_path(cls, ".pyx")
    included = re.findall(r'^include "(.+)"', main.read_text(), re.MULTILINE)
    source = "\n".join(path.read_text() for path in [main, *map(main.with_name, included)])
    [body] = re.findall(rf"^cdef class {cls.__name__}\b.*\n((?:(?: .*)?\n)*)", source, re.MULTILINE)
    parameters = ",".join(re.findall(r"^    def __c?init__\((.*?)\):", body, re.MULTILINE | re.DOTALL))
    literal = r"""True|False|None|b?"\w*"|\d[\d.<*\- ]*"""
    defaults = re.findall(rf"(\w+)(?: not None|: [\w |]+)? ?= ?({literal})", parameters)
    return {name: eval(value) for name, value in defaults}  # noqa: S307 (our own source)


def test_the_main_classes_are_found() -> None:
    assert {"LRUCache", "RateLimiter", "Store", "Memtable"} <= {cls.__name__ for cls in COMPILED.values()}


@pytest.mark.parametrize("cls", CLASSES.values(), ids=CLASSES)
def test_help_shows_the_parameters_of_the_constructor(cls: type) -> None:
    signature = inspect.signature(cls)
    text = pydoc.plain(pydoc.render_doc(cls))
    assert all(name in text for name in signature.parameters)
    assert "\n--\n" not in (cls.__doc__ or "")


@pytest.mark.parametrize("cls", COMPILED.values(), ids=COMPILED)
def test_signature_of_a_compiled_class_agrees_with_its_stub_and_its_source(cls: type) -> None:
    shown = inspect.signature(cls).parameters
    declared = stub_signature(cls).parameters
    assert [(each.name, each.kind) for each in shown.values()] == [(each.name, each.kind) for each in declared.values()]
    for name, parameter in declared.items():
        if parameter.default is ...:
            assert shown[name].default is not parameter.empty, name
        else:
            assert shown[name].default == parameter.default, name
    defaults = source_defaults(cls)
    assert {name: shown[name].default for name in defaults} == defaults
