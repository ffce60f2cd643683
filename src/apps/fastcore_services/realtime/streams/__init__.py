"""Streams and channels as plain server-sent events. `core.stream_log` describes how a stream is stored."""
