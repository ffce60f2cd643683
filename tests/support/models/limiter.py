"""Reference model of fastcore.limiter: GCRA in pure Python with exact fractions."""

import math
from collections.abc import Sequence
from fractions import Fraction

NS = 1_000_000_000
BACK_NS = 60 * NS


class Model:
    """Applies one quota to an unlimited number of keys. Times are in nanoseconds."""

    def __init__(self, rate: int, period_ns: int, burst: int) -> None:
        exact = Fraction(period_ns, rate)
        if exact.denominator == 1 or exact >= 1000:
            self.interval = Fraction(math.ceil(exact))
        else:
            self.interval = Fraction(math.ceil(exact * 2**32), 2**32)
        self.burst = burst
        self.span = math.ceil(burst * self.interval)
        self.tat_by_key: dict[object, int] = {}

    def hit(self, key: object, now: int, cost: int = 1, charge: bool = True) -> tuple[bool, int, int, float, float]:
        owed = max(0, self.tat_by_key.get(key, 0) - now)
        if owed > self.span + BACK_NS:
            owed = self.span
            if charge:
                self.tat_by_key[key] = now + owed
        wanted = owed + math.ceil(cost * self.interval)
        allowed = cost == 0 or (cost <= self.burst and wanted <= self.span)
        if allowed:
            wait = 0.0
            if charge and cost > 0:
                owed = wanted
                self.tat_by_key[key] = now + owed
        else:
            wait = math.inf if cost > self.burst else (wanted - self.span) / NS
        left = max(0, min(self.burst, math.floor((self.span - owed) / self.interval)))
        return allowed, self.burst, left, wait, owed / NS

    def hit_all(self, others: "Sequence[Model]", key: object, now: int, cost: int = 1) -> bool:
        models = [self, *others]
        if not all(model.hit(key, now, cost, charge=False)[0] for model in models):
            return False
        for model in models:
            model.hit(key, now, cost)
        return True

    def reset(self, key: object, now: int) -> bool:
        return self.tat_by_key.pop(key, 0) > now


def max_excess(log: Sequence[tuple[int, int]], rate: int, period_ns: int, burst: int) -> Fraction:
    """Return the largest excess over `burst + rate * time` in any interval of the sorted (now_ns, cost) log."""
    worst = Fraction(-burst)
    for first in range(len(log)):
        units = 0
        for now, cost in log[first:]:
            units += cost
            worst = max(worst, units - burst - Fraction((now - log[first][0]) * rate, period_ns))
    return worst
