"""The gRPC front end, which translates fastcore_tasks_v1.proto calls into the broker's protocol."""

from pathlib import Path

PROTO = Path(__file__).with_name("fastcore_tasks_v1.proto")
DESCRIPTORS = PROTO.with_suffix(".binpb")
