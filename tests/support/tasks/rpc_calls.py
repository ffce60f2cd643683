"""Calls of the task queue's gRPC services, in a process of its own: gRPC's threads do not mix with the forks of tests.

    rpc_calls.py FOLDER ADDRESS [NAME=VALUE...]

FOLDER has what protoc makes of the shipped .proto. Commands come pickled, (number, what, *arguments), and what comes of
them goes back as (number, what, value). Messages are dicts, without what is not set; enums are their names.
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
        return members(value)
    return field.enum_type.values_by_number[value].name if field.enum_type is not None else value


def members(message: Any) -> dict[str, Any]:
    made: dict[str, Any] = {}
    for field, value in message.ListFields():
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            kind = field.message_type.fields_by_name["value"]
            made[field.name] = {key: plain(one, kind) for key, one in value.items()}
        elif isinstance(value, str | bytes) or not hasattr(value, "__len__"):
            made[field.name] = plain(value, field)
        else:
            made[field.name] = [plain(one, field) for one in value]
    return made


def refusal(error: Any) -> tuple[str, str, str]:
    """Status, text, reason."""
    reason = ""
    for name, value in error.trailing_metadata() or ():
        if name == "grpc-status-details-bin":
            detail = error_details_pb2.ErrorInfo()
            assert status_pb2.Status.FromString(value).details[0].Unpack(detail)
            assert detail.domain == "fastcore.tasks"
            reason = detail.reason
    return error.code().name, error.details(), reason


class Calls:
    def __init__(self, folder: str, address: str, options: dict[str, str]):
        sys.path.insert(0, folder)
        import fastcore_tasks_v1_pb2 as messages
        import fastcore_tasks_v1_pb2_grpc as stubs

        self.messages = messages
        if "authority" in options:
            credentials = grpc.ssl_channel_credentials(Path(options["authority"]).read_bytes())
            self.channel = grpc.secure_channel(address, credentials)
        else:
            self.channel = grpc.insecure_channel(address)
        self.services = {"Queue": stubs.QueueStub(self.channel), "Admin": stubs.AdminStub(self.channel)}
        self.metadata = [("authorization", f"Bearer {options['password']}")] if "password" in options else []
        self.sent: dict[int, queue.Queue[Any]] = {}
        self.streams: dict[int, Any] = {}
        self.mutex = threading.Lock()

    def tell(self, number: int, what: str, value: Any) -> None:
        with self.mutex:
            pickle.dump((number, what, value), sys.stdout.buffer)
            sys.stdout.buffer.flush()

    def call(self, number: int, name: str, request: dict[str, Any], waits: bool) -> None:
        service, method = name.split("/")
        message = getattr(self.messages, f"{method}Request")(**request)
        call = getattr(self.services[service], method)
        try:
            answer = call(message, timeout=SECONDS, metadata=self.metadata, wait_for_ready=waits)
        except grpc.RpcError as error:
            self.tell(number, "refused", refusal(error))
        else:
            self.tell(number, "answer", members(answer))

    def health(self, number: int) -> None:
        stub = health_pb2_grpc.HealthStub(self.channel)
        answer = stub.Check(health_pb2.HealthCheckRequest(service="fastcore.tasks.v1.Queue"), timeout=SECONDS)
        self.tell(number, "answer", health_pb2.HealthCheckResponse.ServingStatus.Name(answer.status))

    def reflection(self, number: int) -> None:
        database = ProtoReflectionDescriptorDatabase(self.channel)
        file = database.FindFileContainingSymbol("fastcore.tasks.v1.Queue")
        self.tell(number, "answer", (sorted(database.get_services()), [kind.name for kind in file.service]))

    def work(self, number: int) -> None:
        call = self.streams[number] = self.services["Queue"].Work(
            iter(self.sent[number].get, None), metadata=self.metadata, wait_for_ready=True
        )
        try:
            for message in call:
                self.tell(number, "message", members(message))
        except grpc.RpcError as error:
            self.tell(number, "refused", refusal(error))
        else:
            self.tell(number, "answer", call.code().name)


def main() -> None:
    folder, address, *options = sys.argv[1:]
    calls = Calls(folder, address, dict(option.split("=", 1) for option in options))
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
                case number, what, *arguments:
                    pool.submit(getattr(calls, what), number, *arguments)


if __name__ == "__main__":
    main()
