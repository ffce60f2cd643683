"""Channels of several machines, through Redis."""

from fastcore_services.realtime.engine.redis.engine import RedisEngine as RedisEngine
