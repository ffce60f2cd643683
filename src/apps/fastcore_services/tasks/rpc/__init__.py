"""The task queue over gRPC: a process that speaks fastcore_tasks_v1.proto to clients, and PROTOCOL.md to a broker."""

from pathlib import Path

PROTO = Path(__file__).with_name("fastcore_tasks_v1.proto")
DESCRIPTORS = PROTO.with_suffix(".binpb")
