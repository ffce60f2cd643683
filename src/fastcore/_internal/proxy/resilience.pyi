from dataclasses import dataclass

__all__ = ["Breaker", "Health", "Outlier"]

@dataclass(frozen=True)
class Breaker:
    failures: int = 5
    percent: int = 0
    volume: int = 20
    window: float = 10.0
    open: float = 10.0

@dataclass(frozen=True)
class Outlier:
    failures: int = 0
    ejection: float = 10.0

@dataclass(frozen=True)
class Health:
    healthy: int = 0
    unhealthy: int = 0
    outlier: Outlier = ...
    breaker: Breaker | None = None
    failures: tuple[int, ...] = ...
    slow_start: float = 0.0
