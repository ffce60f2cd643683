"""The Redis engine, which shares channels between machines."""

from fastcore_services.realtime.engine.redis.engine import RedisEngine as RedisEngine
