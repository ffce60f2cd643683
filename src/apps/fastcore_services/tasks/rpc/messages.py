"""The messages and services of fastcore_tasks_v1.proto, as `pb.Job`, `pb.JOB_STATE_DEAD`, `pb.services["Queue"]`.

The classes are built from a checked-in descriptor set (docs/tasks/grpc.md has the protoc command). Generated modules
would refuse to load with a protobuf runtime older than protoc, and so force a version on the user's environment.
"""

from types import SimpleNamespace
from typing import Any

# Importing the well-known types registers them in the descriptor pool.
from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    duration_pb2,  # noqa: F401
    message_factory,
    struct_pb2,  # noqa: F401
    timestamp_pb2,  # noqa: F401
)

from fastcore_services.tasks.rpc import DESCRIPTORS


def _load() -> Any:
    """Return a namespace with the message classes, enum values and services of the checked-in descriptor set."""
    # protoc lists a file's imports first, so the service's own file is the last.
    *_, descriptor = descriptor_pb2.FileDescriptorSet.FromString(DESCRIPTORS.read_bytes()).file
    pool = descriptor_pool.Default()
    pool.AddSerializedFile(descriptor.SerializeToString())
    file = pool.FindFileByName(descriptor.name)
    symbols = {name: message_factory.GetMessageClass(kind) for name, kind in file.message_types_by_name.items()}
    for enum in file.enum_types_by_name.values():
        symbols.update({value.name: value.number for value in enum.values})
    return SimpleNamespace(**symbols, services=dict(file.services_by_name))


pb = _load()
