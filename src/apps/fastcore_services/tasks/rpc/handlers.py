"""From a service of the .proto and an object with its methods to what grpcio serves."""

import logging
import re
from collections.abc import Awaitable, Callable
from typing import Any

import grpc

from fastcore_services.tasks.rpc.errors import Refused, abort

log = logging.getLogger("fastcore.tasks.grpc")


def handler_of(service: Any, served: object) -> "grpc.GenericRpcHandler":
    """EnqueueMany is served.enqueue_many(request), which answers with the response; a stream is served.work(requests,
    context). Both may raise Refused."""
    handlers = {}
    for method in service.methods:
        call = getattr(served, re.sub(r"(?<=[a-z])(?=[A-Z])", "_", method.name).lower())
        is_stream = method.client_streaming
        make = grpc.stream_stream_rpc_method_handler if is_stream else grpc.unary_unary_rpc_method_handler
        handlers[method.name] = make(
            _guarded(call if is_stream else _alone(call)),
            request_deserializer=method.input_type._concrete_class.FromString,
            response_serializer=method.output_type._concrete_class.SerializeToString,
        )
    return grpc.method_handlers_generic_handler(service.full_name, handlers)


def _alone(call: Callable[[Any], Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    async def called(request: Any, context: Any) -> Any:
        return await call(request)

    return called


def _guarded(call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    async def called(request: Any, context: "grpc.aio.ServicerContext") -> Any:
        try:
            return await call(request, context)
        except Refused as refused:
            await abort(context, refused)
        except Exception:
            if not context.cancelled():
                log.exception("a call could not be carried out")
            await context.abort(grpc.StatusCode.INTERNAL, "this is a mistake of the server's; it is in its log")

    return called
