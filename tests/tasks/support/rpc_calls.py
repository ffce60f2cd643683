"""Makes gRPC calls for tests in a separate process, because gRPC's threads are not fork-safe.

    rpc_calls.py DIRECTORY ADDRESS [NAME=VALUE...]

DIRECTORY contains the generated stubs. The process reads pickled (number, kind, *arguments) commands and writes
(number, kind, value) results. Messages are dicts of the fields that are set, with enums as names.
"""

import contextlib
import pickle
import queue
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from google.rpc import error_details_pb2, status_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

SECONDS = 20.0


def plain(value: Any, field: Any) -> Any:
    if field.message_type is not None:
        return to_dict(value)
    return field.enum_type.values_by_number[value].name if field.enum_type is not None else value


def to_dict(message: Any) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for field, value in message.ListFields():
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            kind = field.message_type.fields_by_name["value"]
            fields[field.name] = {key: plain(one, kind) for key, one in value.items()}
        elif isinstance(value, str | bytes) or not hasattr(value, "__len__"):
            fields[field.name] = plain(value, field)
        else:
            fields[field.name] = [plain(one, field) for one in value]
    return fields


def error_details(error: Any) -> tuple[str, str, str]:
    """Return the status code, message and ErrorInfo reason of a failed call."""
    reason = ""
    for name, value in error.trailing_metadata() or ():
        if name == "grpc-status-details-bin":
            detail = error_details_pb2.ErrorInfo()
            assert status_pb2.Status.FromString(value).details[0].Unpack(detail)
            assert detail.domain == "fastcore.tasks"
            reason = detail.reason
    return error.code().name, error.details(), reason


class Calls:
    def __init__(self, directory: str, address: str, options: dict[str, str]):
        sys.path.insert(0, directory)
        import fastcore_tasks_v1_pb2 as messages
        import fastcore_tasks_v1_pb2_grpc as stubs

        self.messages = messages
        if "authority" in options:
            credentials = grpc.ssl_channel_credentials(Path(options["authority"]).read_bytes())
            self.channel = grpc.secure_channel(address, credentials)
        else:
            self.channel = grpc.insecure_channel(address, [("grpc.max_receive_message_length", -1)])
        self.services = {"Queue": stubs.QueueStub(self.channel)}
        self.metadata = [("authorization", f"Bearer {options['password']}")] if "password" in options else []
        self.metadata += [(name, options[name]) for name in ("traceparent", "baggage") if name in options]
        self.sent: dict[int, queue.Queue[Any]] = {}
        self.streams: dict[int, Any] = {}
        self.mutex = threading.Lock()

    def send(self, number: int, kind: str, value: Any) -> None:
        with self.mutex:
            pickle.dump((number, kind, value), sys.stdout.buffer)
            sys.stdout.buffer.flush()

    def call(self, number: int, name: str, request: dict[str, Any], waits: bool) -> None:
        service, method = name.split("/")
        message = getattr(self.messages, f"{method}Request")(**request)
        call = getattr(self.services[service], method)
        try:
            response = call(message, timeout=SECONDS, metadata=self.metadata, wait_for_ready=waits)
        except grpc.RpcError as error:
            self.send(number, "error", error_details(error))
        else:
            self.send(number, "response", to_dict(response))

    def health(self, number: int) -> None:
        stub = health_pb2_grpc.HealthStub(self.channel)
        response = stub.Check(health_pb2.HealthCheckRequest(service="fastcore.tasks.v1.Queue"), timeout=SECONDS)
        self.send(number, "response", health_pb2.HealthCheckResponse.ServingStatus.Name(response.status))

    def reflection(self, number: int) -> None:
        database = ProtoReflectionDescriptorDatabase(self.channel)
        file = database.FindFileContainingSymbol("fastcore.tasks.v1.Queue")
        self.send(number, "response", (sorted(database.get_services()), [kind.name for kind in file.service]))

    def work(self, number: int) -> None:
        call = self.services["Queue"].Work(
            iter(self.sent[number].get, None), metadata=self.metadata, wait_for_ready=True
        )
        self.streams[number] = call
        try:
            for message in call:
                self.send(number, "message", to_dict(message))
        except grpc.RpcError as error:
            self.send(number, "error", error_details(error))
        else:
            self.send(number, "response", call.code().name)


def main() -> None:
    directory, address, *options = sys.argv[1:]
    calls = Calls(directory, address, dict(option.split("=", 1) for option in options))
    with ThreadPoolExecutor(64) as pool, contextlib.ExitStack() as streams, contextlib.suppress(EOFError):
        streams.callback(lambda: [stream.cancel() for stream in calls.streams.values()])
        while True:
            match pickle.load(sys.stdin.buffer):  # noqa: S301 (from the test that started us)
                case number, "send", request:
                    calls.sent[number].put(None if request is None else calls.messages.WorkRequest(**request))
                case number, "cancel":
                    calls.streams[number].cancel()
                case number, "work":
                    calls.sent[number] = queue.Queue()
                    pool.submit(calls.work, number)
                case number, kind, *arguments:
                    pool.submit(getattr(calls, kind), number, *arguments)


if __name__ == "__main__":
    main()
