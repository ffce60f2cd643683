"""Channels of several machines, through Redis."""

from fastcore_services.realtime.redis.engine import RedisEngine as RedisEngine
