"""Builds grpcio handlers from a service descriptor and an object that implements it."""

import logging
import re
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

import grpc
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from fastcore_services.tasks.core.trace_context import read_trace_context
from fastcore_services.tasks.rpc.errors import CallError, abort
from fastcore_services.tasks.rpc.messages import pb

log = logging.getLogger("fastcore.tasks.grpc")

trace_context: ContextVar[dict[str, str]] = ContextVar("fastcore.tasks.grpc.trace_context")
"""The W3C trace headers in the current call's metadata."""


def service_handler(service: Any, implementation: object) -> grpc.GenericRpcHandler:
    """Return a handler that routes each RPC to the method with the same name in snake case.

    Unary methods take the request and return the response. Streaming methods take `(requests, context)`. Both may raise
    CallError.
    """
    handlers = {}
    for method in service.methods:
        snake_case_name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", method.name).lower()
        call = getattr(implementation, snake_case_name)
        is_stream = method.client_streaming
        make_handler = grpc.stream_stream_rpc_method_handler if is_stream else grpc.unary_unary_rpc_method_handler
        handlers[method.name] = make_handler(
            _with_error_handling(call, is_stream),
            request_deserializer=GetMessageClass(method.input_type).FromString,
            response_serializer=GetMessageClass(method.output_type).SerializeToString,
        )
    return grpc.method_handlers_generic_handler(service.full_name, handlers)


def _with_error_handling(call: Callable[..., Awaitable[Any]], is_stream: bool) -> Callable[..., Awaitable[Any]]:
    """Wrap a gRPC method so that it has the caller's trace context, and its exceptions become status codes."""

    async def wrapper(request: Any, context: grpc.aio.ServicerContext) -> Any:
        metadata = dict(context.invocation_metadata() or ())
        trace_context.set(read_trace_context(metadata.get))
        try:
            return await (call(request, context) if is_stream else call(request))
        except CallError as error:
            await abort(context, error)
        except DecodeError as error:
            await abort(context, CallError(pb.REASON_INVALID, str(error)))
        except Exception:
            if not context.cancelled():
                log.exception("unexpected error while handling a gRPC call")
            await context.abort(grpc.StatusCode.INTERNAL, "internal error; see the server's log")

    return wrapper
