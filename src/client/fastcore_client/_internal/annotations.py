"""Type annotations: resolving them, checking values against them, and converting other clients' JSON to them."""

import contextlib
import functools
import inspect
import sys
import types
import typing
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal, get_args, get_origin

import msgspec

from fastcore_client._internal.converters import derive_converter, type_name
from fastcore_client._internal.values import ValuePathError
from fastcore_client._shared.requests import to_json

_UNIONS = (typing.Union, types.UnionType)
# As in PEP 484, an int is accepted for a float, and both are accepted for a complex.
_PROMOTIONS: dict[Any, Any] = {float: (float, int), complex: (complex, float, int)}
_JSON_CLASSES = (Any, object, str, int, float, bool, type(None), list, dict, Sequence, Collection, Iterable, Mapping)
_CONTAINER_MODULES = ("builtins", "collections", "collections.abc")


def resolve(annotation: Any, namespace: dict[str, Any]) -> Any:
    """Evaluate one type annotation in `namespace`, resolving forward references. Errors from `eval` propagate."""
    holder = types.SimpleNamespace(__annotations__={"value": annotation})
    return typing.get_type_hints(holder, namespace)["value"]


@functools.lru_cache(maxsize=1024)
def _field_annotations(cls: type) -> dict[str, Any]:
    """Return the field annotations of a class and its bases. Annotations that cannot be resolved become `Any`."""
    found = {}
    for base in reversed(cls.__mro__):
        if base.__module__.partition(".")[0] == "pydantic":
            continue
        # An annotation may name a nested class, a global of the module, or the class itself.
        module_globals = getattr(sys.modules.get(base.__module__), "__dict__", {})
        namespace = {**vars(base), **module_globals, base.__name__: base}
        # Python 3.14 evaluates annotations lazily, so an undefined name raises NameError only here.
        with contextlib.suppress(NameError):
            for name, annotation in inspect.get_annotations(base).items():
                try:
                    found[name] = resolve(annotation, namespace)
                except Exception:
                    found[name] = Any
    return found


def _unwrap(annotation: Any) -> Any:
    """Strip NewType, type aliases, TypeVar and wrappers such as Annotated or Final from an annotation."""
    while True:
        origin = get_origin(annotation)
        if isinstance(annotation, typing.NewType):
            annotation = annotation.__supertype__
        elif type(annotation).__name__ == "TypeAliasType":
            # Compare by name, because typing and typing_extensions each define their own TypeAliasType.
            annotation = annotation.__value__
        elif isinstance(annotation, typing.TypeVar):
            choices = annotation.__constraints__ or (annotation.__bound__ or Any,)
            annotation = typing.Union[choices]  # noqa: UP007 (built at run time)
        elif origin in (typing.Annotated, typing.Required, typing.NotRequired, typing.Final):
            annotation = get_args(annotation)[0]
        else:
            return types.NoneType if annotation is None else annotation


def _is_typed_dict(cls: Any) -> bool:
    return isinstance(cls, type) and issubclass(cls, dict) and hasattr(cls, "__required_keys__")


def find_classes(annotations: Iterable[Any]) -> Iterator[type]:
    """Yield the classes that `annotations` name, directly or in the fields of such classes."""
    pending = list(annotations)
    seen = {}  # By id, because an annotation may be unhashable. Keeping the object prevents the reuse of its id.
    while pending:
        annotation = _unwrap(pending.pop())
        if id(annotation) in seen:
            continue
        seen[id(annotation)] = annotation
        if get_origin(annotation) is Literal:  # Its arguments are values, such as the members of an enum.
            pending += map(type, get_args(annotation))
        elif get_origin(annotation) is not None:
            pending += [get_origin(annotation), *get_args(annotation)]
        elif isinstance(annotation, type) and annotation.__module__ != "builtins":
            yield annotation
            if _is_typed_dict(annotation) or derive_converter(annotation) is not None:
                pending += _field_annotations(annotation).values()
                pydantic_fields = getattr(annotation, "__pydantic_fields__", {})
                pending += [field.annotation for field in pydantic_fields.values()]
                pending += getattr(annotation, "__orig_bases__", ())  # A generic base, such as `Page[Item]`.


def is_json_type(annotation: Any, depth: int = 0) -> bool:
    """Return whether JSON has the annotated type, so that `convert` would never change a value."""
    annotation = _unwrap(annotation)
    origin = get_origin(annotation)
    args = get_args(annotation)
    # The keys of a JSON object are always strings.
    if origin in (dict, Mapping) and args and args[0] not in (str, Any):
        return False
    is_json = origin in _UNIONS or (origin or annotation) in _JSON_CLASSES
    if not is_json or depth >= 8:  # The limit ends the recursion for an alias that refers to itself.
        return False
    return all(is_json_type(arg, depth + 1) for arg in args)


def _checked_class(cls: Any) -> Any:
    """Return the `isinstance` argument for the annotation `cls`, or `object` if it cannot be checked at run time."""
    if cls is Any or not isinstance(cls, type) or getattr(cls, "_is_protocol", False):
        return object
    if cls.__module__.startswith("pydantic") and derive_converter(cls) is None:
        # Accept any value: pydantic types such as EmailStr exist only for annotations, so `isinstance` would always
        # fail.
        return object
    return _PROMOTIONS.get(cls, cls)


Check = Callable[[Any], None]


def compile_check(annotation: Any, compiled: dict[int, tuple[Any, Check]] | None = None) -> Check:
    """Return a function that raises ValuePathError if its argument does not match `annotation`.

    It checks the items of containers, but not the fields of objects, which are their class's responsibility.
    """
    known = {} if compiled is None else compiled
    key = id(annotation)

    def forward(value: Any) -> None:
        _, final_check = known[key]
        return final_check(value)

    if key not in known:
        # Register a forwarding function first, so that compiling an annotation that refers to itself does not recurse
        # forever.
        # Each entry also holds the annotation, which prevents the reuse of its id.
        known[key] = annotation, forward
        known[key] = annotation, _compile(_unwrap(annotation), lambda inner: compile_check(inner, known))
    _, check = known[key]
    return check


def _compile(annotation: Any, compile_inner: Callable[[Any], Check]) -> Check:
    """Return a function that raises ValuePathError for a value that does not match `annotation`."""
    origin = get_origin(annotation)
    args = get_args(annotation)
    cls = origin or annotation
    classes = dict if _is_typed_dict(cls) else _checked_class(cls)

    def mismatch(value: Any) -> ValuePathError:
        expected = type_name(annotation) if origin is None else str(annotation).replace("typing.", "")
        return ValuePathError(f"must be {expected} as annotated, not {type_name(type(value))}")

    if origin is Literal:

        def check_literal(value: Any) -> None:
            if not any(type(value) is type(choice) and value == choice for choice in args):
                raise ValuePathError(
                    f"the value must be one of {', '.join(map(repr, args))}, as listed in its Literal annotation"
                )

        return check_literal

    if origin in _UNIONS:
        choices = [compile_inner(arg) for arg in args]

        def check_union(value: Any) -> None:
            item_error = None
            for choice in choices:
                try:
                    return choice(value)
                except ValuePathError as error:
                    if error.path:  # The value has this choice's type, so its error is the more precise one.
                        item_error = error
            raise item_error or mismatch(value)

        return check_union

    check_items = _compile_items(cls, args, compile_inner) if classes is not object else None

    def check(value: Any) -> None:
        if not isinstance(value, classes):
            raise mismatch(value)
        if check_items is not None:
            check_items(value)

    return check


def _compile_items(cls: Any, args: tuple[Any, ...], compile_inner: Callable[[Any], Check]) -> Check | None:
    """Return a function that checks the items of a container of type `cls[*args]`, or None if they are not checked."""
    if _is_typed_dict(cls):
        fields = {name: compile_inner(annotation) for name, annotation in _field_annotations(cls).items()}
        # If annotations are strings, TypedDict wrongly lists NotRequired keys in `__required_keys__`. Exclude those
        # keys by searching each annotation for the word "NotRequired".
        required = [key for key in sorted(cls.__required_keys__) if "NotRequired" not in str(cls.__annotations__[key])]

        def check_fields(value: dict[Any, Any]) -> None:
            missing = [key for key in required if key not in value]
            if missing:
                raise ValuePathError(
                    f"the dict must have the key {missing[0]!r}, which its TypedDict annotation requires"
                )
            _check_each((key, item, fields[key]) for key, item in value.items() if key in fields)

        return check_fields
    if not args or cls.__module__ not in _CONTAINER_MODULES or not issubclass(cls, Iterable):
        return None
    # With an unpacked type, as in `tuple[int, *Ts]`, the arguments do not correspond to the items one by one.
    if any(get_origin(arg) is typing.Unpack or getattr(arg, "__unpacked__", False) for arg in args):
        return None
    checks = [compile_inner(arg) for arg in args]

    def check_tuple(value: tuple[Any, ...]) -> None:
        if len(value) != len(checks):
            raise ValuePathError(f"the tuple must have {len(checks)} items to match its annotation, not {len(value)}")
        _check_each(zip(range(len(value)), value, checks, strict=True))

    def check_items(value: Any) -> None:
        if isinstance(value, Collection):
            _check_each((index, item, checks[0]) for index, item in enumerate(value))

    def check_mapping(value: Mapping[Any, Any]) -> None:
        """Check the keys and, unless the annotation names only their type as `Counter[str]` does, the values."""
        try:
            _check_each((key, key, checks[0]) for key in value)
        except ValuePathError as error:
            raise ValuePathError(
                f"a key of the mapping does not match the annotated key type: {error.reason}"
            ) from None
        if len(checks) == 2:
            _check_each((key, item, checks[1]) for key, item in value.items())

    if cls is tuple and args[-1] is not Ellipsis:
        return check_tuple
    if issubclass(cls, Mapping):
        return check_mapping
    return check_items


def _check_each(items: Iterable[tuple[Any, Any, Check]]) -> None:
    for key, item, check in items:
        try:
            check(item)
        except ValuePathError as error:
            raise error.inside(key) from None


def convert(value: Any, annotation: Any, load_registered: Mapping[type, Callable[[Any], Any]]) -> Any:
    """Convert a plain JSON value, as sent by a non-Python producer, to the annotated type. Raises ValuePathError."""

    def convert_other(cls: Any, value: Any) -> Any:
        if cls in load_registered:
            return load_registered[cls](value)
        if isinstance(cls, type) and issubclass(cls, str) and isinstance(value, str):
            return cls(value)
        return _validate(cls, value)

    try:
        try:
            return msgspec.convert(value, annotation, str_keys=True, dec_hook=convert_other)
        except TypeError:
            # Fall back to pydantic for annotations that msgspec does not support, such as a union of two pydantic
            # models.
            return _validate(annotation, value)
    except (msgspec.ValidationError, ValuePathError) as error:
        reason = str(error)
    except Exception as error:
        reason = type_name(type(error))
    raise ValuePathError(f"the value cannot be converted to its annotated type: {reason}")


def _validate(annotation: Any, value: Any) -> Any:
    """Convert a JSON value to the annotated type with pydantic. Raises ValuePathError."""
    from pydantic import ValidationError

    try:
        return _adapter(annotation).validate_json(to_json(value), by_alias=True, by_name=True)
    except ValidationError as error:
        # Build a new message, because pydantic's own message quotes the input, which may contain secrets.
        reasons = []
        for entry in error.errors():
            location = ".".join(map(str, entry["loc"]))
            reasons.append(f"{location}: {entry['msg']}".lstrip(": "))
    raise ValuePathError("; ".join(reasons))


@functools.lru_cache(maxsize=1024)
def _adapter(annotation: Any) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(annotation)


def signature_of(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Return a function's signature, even if its annotations use names that only a type checker imports."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)
