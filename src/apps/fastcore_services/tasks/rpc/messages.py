"""The messages and services of fastcore_tasks_v1.proto, as `pb.Job`, `pb.JOB_STATE_DEAD`, `pb.services["Queue"]`.

The classes are made from descriptors, which protoc wrote once (docs/tasks/grpc.md has the command). Modules generated
by protoc do the same, but refuse to run with a protobuf older than the protoc that wrote them: they would choose the
version for everything else in a user's environment.
"""

from types import SimpleNamespace
from typing import Any

# Their types are used by ours: importing them puts them into the pool.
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
    *_, ours = descriptor_pb2.FileDescriptorSet.FromString(DESCRIPTORS.read_bytes()).file
    pool = descriptor_pool.Default()
    pool.AddSerializedFile(ours.SerializeToString())
    file = pool.FindFileByName(ours.name)
    made = {name: message_factory.GetMessageClass(kind) for name, kind in file.message_types_by_name.items()}
    for enum in file.enum_types_by_name.values():
        made.update({value.name: value.number for value in enum.values})
    return SimpleNamespace(**made, services=dict(file.services_by_name))


pb = _load()
