"""The registry of types that job arguments and results may contain.

Type names in a job are looked up in this registry and never imported, so a job cannot load arbitrary code.
"""

from collections.abc import Callable, Iterable
from typing import Any

from fastcore_client._internal.annotations import find_classes
from fastcore_client._internal.converters import (
    BUILTIN_BY_CLASS,
    BUILTIN_CONVERTERS,
    Converter,
    derive_converter,
    secret_converters,
    tag_name,
)


class TypeRegistry:
    """Maps classes to the converters that serialize them in job arguments and results.

    Args:
        parent: The registry of the classes passed to `App.register_type`. It is searched before this one.
        others: Returns the other tasks' registries. They are searched last when decoding, because a workflow step may
            receive another task's result.
    """

    def __init__(
        self, parent: "TypeRegistry | None" = None, others: Callable[[], Iterable["TypeRegistry"]] = lambda: ()
    ):
        self._lookup_order: list[TypeRegistry] = [self] if parent is None else [parent, self]
        self._others = others
        self._by_class: dict[type, Converter] = {}
        self._by_name: dict[str, Converter] = {}
        self.custom_loaders: dict[type, Callable[[Any], Any]] = {} if parent is None else parent.custom_loaders
        """The `decode` functions that were passed to `App.register_type`, by class."""

    def register(
        self, cls: type, encode: Callable[[Any], Any] | None, decode: Callable[[Any], Any] | None, name: str | None
    ) -> None:
        """Allow instances of `cls` in task arguments and results. `App.register_type` documents the parameters."""
        if (encode is None) != (decode is None):
            raise TypeError(
                "to register a type with custom serialization, the functions encode and decode must be given together"
            )
        if cls in BUILTIN_BY_CLASS or cls in (list, bool, type(None)):
            raise ValueError(
                f"{cls.__name__} is built in and must not be registered with App.register_type; tasks already support "
                "this type"
            )
        if encode is not None and decode is not None:
            converter = Converter(tag_name(cls), cls, encode, decode)
            self.custom_loaders[cls] = decode
        elif (derived := derive_converter(cls)) is not None:
            converter = derived
        else:
            raise TypeError(f"{cls.__qualname__} needs encode and decode functions; pass both to App.register_type")
        if name is not None:
            if ":" not in name:
                raise ValueError(f"name must have the form 'module:Class', not {name!r}")
            converter = converter._replace(name=name)
        self._by_class[cls] = converter
        self._by_name[converter.name] = converter
        self.add_annotations([cls])

    def add_annotations(self, annotations: Iterable[Any]) -> None:
        """Register every serializable class that appears in the given type annotations."""
        for cls in find_classes(annotations):
            if cls in self._by_class:
                continue
            converter = derive_converter(cls)
            if converter is not None:
                self._by_class[cls] = converter
                self._by_name.setdefault(converter.name, converter)

    def for_class(self, cls: type) -> Converter | None:
        """Return the converter that serializes exactly `cls` (not a base class), or None if there is none.

        Also returns None if another class is registered under the same name, because values would decode as that class.
        """
        converter = BUILTIN_BY_CLASS.get(cls)
        if converter is not None:
            return converter
        if cls.__module__ == "pydantic.types":
            for secret in secret_converters():
                if secret.cls is cls:
                    return secret
        for registry in self._lookup_order:
            converter = registry._by_class.get(cls)
            if converter is not None:
                return converter if self.for_name(converter.name) is converter else None
        return None

    def for_name(self, name: str) -> Converter | None:
        """Return the converter for a type name in an encoded job, such as "UUID" or "shop:Order", or None if
        unknown.
        """
        if ":" not in name:  # Only the application's classes are named with their module.
            if name in _BUILTIN_BY_NAME:
                return _BUILTIN_BY_NAME[name]
            return next((secret for secret in secret_converters() if secret.name == name), None)
        for registry in self._lookup_order:
            if name in registry._by_name:
                return registry._by_name[name]
        for registry in self._others():
            if name in registry._by_name:
                return registry._by_name[name]
        return None


_BUILTIN_BY_NAME = {converter.name: converter for converter in BUILTIN_CONVERTERS}
