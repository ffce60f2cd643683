"""A task's parameters and result: which calls are valid, and how their values are encoded and restored."""

import inspect
import logging
import sys
import typing
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from inspect import Parameter
from typing import TYPE_CHECKING, Any, NamedTuple

from fastcore_client._internal.annotations import Check, compile_check, convert, is_json_type, resolve, signature_of
from fastcore_client._internal.type_registry import TypeRegistry
from fastcore_client._internal.values import ValuePathError, are_plain
from fastcore_client.codecs import Decoder, Encoder
from fastcore_client.errors import SerializationError
from fastcore_client.received_job import ReceivedJob

if TYPE_CHECKING:
    from fastcore_client.app import App

log = logging.getLogger("fastcore.tasks")

Arguments = tuple[Sequence[Any], Mapping[str, Any]]


class _Slot(NamedTuple):
    """The name, annotation and type check of one task parameter, or of the task's return value."""

    name: str
    annotation: Any
    check: Check
    is_json: bool
    """Whether JSON has the annotated type, so that another producer's value needs no conversion."""


class _Annotations(NamedTuple):
    positional: list[_Slot]
    variadic: _Slot
    keyword: dict[str, _Slot]
    variadic_keyword: _Slot
    result: _Slot
    types: TypeRegistry

    def at(self, index: int) -> _Slot:
        return self.positional[index] if index < len(self.positional) else self.variadic

    def named(self, name: str) -> _Slot:
        return self.keyword.get(name) or self.variadic_keyword._replace(name=name)


class Signature:
    def __init__(self, app: "App", function: Callable[..., Any], name: str):
        self._app = app
        self._function = function
        self._name = name
        self._signature = signature_of(function)
        self.is_async = inspect.iscoroutinefunction(function)
        parameters = self._signature.parameters.values()
        self._positional = [
            param for param in parameters if param.kind in (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
        ]
        self.positional_names = [param.name for param in self._positional]
        # A call with only positional arguments is valid if it has between `_min_args` and `_max_args` of them. Checking
        # that is faster than inspect.Signature.bind.
        self._min_args = sum(param.default is Parameter.empty for param in self._positional)
        is_variadic = any(param.kind is Parameter.VAR_POSITIONAL for param in parameters)
        self._max_args = sys.maxsize if is_variadic else len(self._positional)
        # With a required keyword-only parameter, no such call is valid.
        if any(param.kind is Parameter.KEYWORD_ONLY and param.default is Parameter.empty for param in parameters):
            self._min_args = sys.maxsize
        self._resolved: _Annotations | None = None
        self._takes_json = False
        """Whether the annotations have been resolved, and all parameters have JSON's types."""

    def is_plain_call(self, args: Sequence[Any]) -> bool:
        """Return whether a call with only these positional arguments is valid, and can be sent as it is."""
        return self._takes_json and self._min_args <= len(args) <= self._max_args and are_plain(args)

    @property
    def types(self) -> TypeRegistry:
        return self._annotations.types

    def bind(self, args: Sequence[Any], kwargs: Mapping[str, Any], injected: int = 0) -> Arguments:
        """Validate a call's arguments, and return (args, kwargs) with keyword arguments made positional where possible.

        That form is only for key functions. A job keeps the names, because a deploy may move the parameters.

        Args:
            injected: The number of leading arguments that the broker will add, such as the previous job's result.

        Raises:
            TypeError: The arguments do not fit the parameters.
        """
        if not kwargs and self._min_args <= len(args) + injected <= self._max_args:
            return args, kwargs
        placeholders = [None] * injected
        try:
            bound = self._signature.bind(*placeholders, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self._name}{self._signature}: {error}") from None
        return bound.args[injected:], bound.kwargs

    def encode(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], injected: int, codec: str | None, is_strict: bool
    ) -> tuple[Sequence[Any], dict[str, Any]]:
        """Serialize a call's arguments. Return the job's `args`, and the `custom` fields needed to decode them.

        `injected` is the number of leading arguments that the broker will add. Raises SerializationError.
        """
        annotations = self._annotations
        encoder = Encoder(annotations.types, None if codec is None else self._app.codec(codec))
        positional = [
            self._encode(encoder, annotations.at(index), value, is_strict) for index, value in enumerate(args, injected)
        ]
        keyword = {
            name: self._encode(encoder, annotations.named(name), value, is_strict) for name, value in kwargs.items()
        }
        if not are_plain(keyword):
            raise SerializationError(f"task {self._name}: keyword argument names must be encodable as UTF-8")
        if codec is not None:
            return [encoder.pack([positional, keyword])], {"codec": codec}
        custom: dict[str, Any] = {"kwargs": keyword} if keyword else {}
        # `typed` tells the worker to restore the type tags. Without that flag, the worker would also convert plain
        # JSON to the annotated types, which must not happen to a value that was sent as it is.
        if encoder.has_tags or not self._takes_json:
            custom["typed"] = True
        return positional, custom

    def decode(self, job: ReceivedJob, is_strict: bool) -> Arguments:
        """Return a job's (args, kwargs) for the task. Raises TypeError, or the codec's own errors."""
        args = job.args
        custom = job.custom
        # The fast path: plain JSON arguments for parameters with JSON types need no decoding.
        if self._takes_json and not is_strict and _ENCODING_MEMBERS.isdisjoint(custom):
            return args, custom.get("kwargs") or _NO_KEYWORDS
        annotations = self._annotations
        kwargs = custom.get("kwargs") or {}
        decoder = Decoder(annotations.types, self._app.codec)
        if "codec" in custom:
            # The last argument packs all those of the producer. Any before it were added by the broker.
            unpacked_args, kwargs = decoder.unpack(custom["codec"], args[-1])
            args = [*args[:-1], *unpacked_args]
        is_typed = "codec" in custom or bool(custom.get("typed"))

        def restore(slot: _Slot, value: Any, is_result: bool = False) -> Any:
            # Plain JSON, as from a producer in another language, is converted unless the annotation is a JSON type.
            must_match = is_strict or not (is_typed or slot.is_json)
            # The result of the previous workflow step may have type tags, regardless of who enqueued the workflow.
            return self._decode(decoder if is_typed or is_result else None, slot, value, must_match)

        result_index = 0 if custom.get("takes_result") else None
        return (
            [restore(annotations.at(index), value, index == result_index) for index, value in enumerate(args)],
            {name: restore(annotations.named(name), value) for name, value in kwargs.items()},
        )

    def encode_result(self, result: Any, codec: str | None, is_strict: bool) -> Any:
        """Serialize a task's return value for JSON, or raise SerializationError.

        `codec` names the codec to use, if any. Its name is stored in the output, so that readers can decode it.
        """
        annotations = self._annotations
        encoder = Encoder(annotations.types, None if codec is None else self._app.codec(codec))
        encoded = self._encode(encoder, annotations.result, result, is_strict)
        return encoded if codec is None else encoder.tag_packed(codec, encoded)

    def decode_result(self, result: Any, is_strict: bool) -> Any:
        """Decode a job's result. Raises TypeError, or the codec's own errors."""
        annotations = self._annotations
        return self._decode(Decoder(annotations.types, self._app.codec), annotations.result, result, is_strict)

    def _encode(self, encoder: Encoder, slot: _Slot, value: Any, must_match: bool) -> Any:
        try:
            # Encode before checking the type. Encoding rejects circular references, on which the type check could
            # recurse forever.
            encoded = encoder.encode(value)
            if must_match:
                slot.check(value)
        except ValuePathError as error:
            raise SerializationError(self._describe(error, slot)) from None
        return encoded

    def _decode(self, decoder: Decoder | None, slot: _Slot, value: Any, must_match: bool) -> Any:
        """Return an argument or result as the task expects it. Raises TypeError.

        `decoder` restores type tags, and is None if the value is plain JSON. With `must_match`, a value that does not
        have the slot's annotated type is converted to it.
        """
        try:
            value, had_tags = (value, False) if decoder is None else decoder.decode(value)
            try:
                if must_match:
                    slot.check(value)
            except ValuePathError:
                # The value does not have its annotated type. If the sender recorded Python types in it (`had_tags`),
                # the wrong type was sent, so fail. Otherwise it is plain JSON, which is converted below.
                if had_tags:
                    raise
            else:
                return value
            return convert(value, slot.annotation, self.types.custom_loaders)
        except ValuePathError as error:
            message = self._describe(error, slot)
        raise TypeError(message)

    def _describe(self, error: ValuePathError, slot: _Slot) -> str:
        if slot is self._annotations.result:
            return error.describe(f"{self._name}: result", "result")
        return error.describe(f"{self._name}: argument {slot.name!r}", slot.name)

    @property
    def _annotations(self) -> _Annotations:
        """The task's type annotations, resolved on first use so that forward references work.

        Two threads may both resolve them, which is harmless. A lock is avoided because it could stay locked after a
        fork.
        """
        if self._resolved is None:
            self._resolved = self._resolve()
        return self._resolved

    def _resolve(self) -> _Annotations:
        """Evaluate the annotations of the parameters and the result, and register the classes that they name."""
        parameters = self._signature.parameters
        slots = {
            name: self._slot(name, param.annotation, is_optional=param.default is None)
            for name, param in parameters.items()
        }
        # Only *args and **kwargs are looked up here. A function has at most one of each.
        by_kind = {param.kind: slots[name] for name, param in parameters.items()}
        unannotated = self._slot("args", Any)
        positional = [slots[param.name] for param in self._positional]
        variadic = by_kind.get(Parameter.VAR_POSITIONAL, unannotated)
        keyword_kinds = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        result = self._slot("return", self._signature.return_annotation)
        if typing.get_origin(result.annotation) in (Awaitable, Coroutine):
            # The job's result is the awaited value, whose type is the last argument of both.
            type_arguments = typing.get_args(result.annotation)
            result = self._slot("return", type_arguments[-1] if type_arguments else Any)
        # The other tasks' types are needed too, because a workflow step may receive another task's result.
        types = TypeRegistry(
            parent=self._app.types, others=lambda: [task.signature.types for task in self._app.tasks.values()]
        )
        types.add_annotations([slot.annotation for slot in (*slots.values(), result)])
        self._takes_json = all(slot.is_json for slot in slots.values())
        return _Annotations(
            positional,
            variadic,
            {name: slots[name] for name, param in parameters.items() if param.kind in keyword_kinds},
            by_kind.get(Parameter.VAR_KEYWORD, unannotated),
            result,
            types,
        )

    def _slot(self, name: str, annotation: Any, is_optional: bool = False) -> _Slot:
        """Return the slot for a parameter or the result. `is_optional` also allows None, for a default of None."""
        function = inspect.unwrap(getattr(self._function, "func", self._function))  # Also unwraps functools.partial.
        module = sys.modules.get(getattr(function, "__module__", ""))
        # A callable that is not a function has no `__globals__`, so its module supplies the names.
        namespace = getattr(function, "__globals__", None) or getattr(module, "__dict__", {})
        try:
            annotation = Any if annotation is Parameter.empty else resolve(annotation, namespace)
        except Exception as error:
            log.debug(  # Names that are imported only for type checkers are common.
                "task %s: %r is treated as unannotated, because its type annotation cannot be evaluated: %s",
                self._name,
                name,
                error,
            )
            annotation = Any
        if is_optional and annotation is not Any:
            annotation = typing.Optional[annotation]  # noqa: UP045 (built at run time)
        return _Slot(name, annotation, compile_check(annotation), is_json_type(annotation))


_ENCODING_MEMBERS = frozenset(("codec", "typed", "takes_result"))
_NO_KEYWORDS: Mapping[str, Any] = {}
