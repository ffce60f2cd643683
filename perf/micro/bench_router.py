"""Compare the time per match with 10 routes and with 10,000 routes, for each kind of rule.

    python -m perf.micro.bench_router

Prints `table | ns per match with 10 routes | with 10,000 | ratio`. Each table matches 10,000 distinct request objects
in random order, 20 times. Rounds are interleaved and the fastest is reported, because noise only adds time. Requests
are spread uniformly over the routes, so the large table has more CPU cache misses than with real, skewed traffic. Each
result includes about 2 ns of loop overhead. For scale, a whole proxied request takes about 20,000 ns.
"""

import random
from collections.abc import Callable

from fastcore.proxy.router import Router, RouterBuilder

ROUNDS = 9
Shape = Callable[[int], tuple[dict, tuple]]

SHAPES: dict[str, Shape] = {
    "prefix /service": lambda i: ({"prefix": f"/service{i}"}, ("GET", "api.example.com", f"/service{i}/items/42")),
    "exact, 3 segments": lambda i: (
        {"path": f"/api/service{i}/status"},
        ("GET", "api.example.com", f"/api/service{i}/status"),
    ),
    "template, 2 parameters": lambda i: (
        {"template": f"/api/service{i}/users/{{user}}/files/{{file}}", "methods": ["GET"]},
        ("GET", "api.example.com", f"/api/service{i}/users/{i * 7}/files/readme.txt"),
    ),
    "one host per route": lambda i: (
        {"prefix": "/", "hosts": [f"shop{i}.example.com"]},
        ("GET", f"shop{i}.example.com", "/cart/items/42"),
    ),
    "one wildcard per route": lambda i: (
        {"prefix": "/", "hosts": [f"*.tenant{i}.example.com"]},
        ("GET", f"www.tenant{i}.example.com", "/cart/items/42"),
    ),
    "regex": lambda i: (
        {"regex": rf"/service{i}/items/(?P<id>\d+)"},
        ("GET", "api.example.com", f"/service{i}/items/42"),
    ),
    "miss (404)": lambda i: ({"template": f"/api/service{i}/{{x}}"}, ("GET", "api.example.com", f"/api/other{i}/x")),
    "path needs normalising": lambda i: (
        {"prefix": f"/service{i}"},
        ("GET", "api.example.com", f"/x/../service{i}/%7euser"),
    ),
}


def prepare(shape: Shape, routes: int) -> tuple[Router, list[tuple]]:
    builder = RouterBuilder(key=bytes(range(16)))
    for i in range(routes):
        rule, _ = shape(i)
        builder.add(index=i, **rule)
    requests = [shape(i % routes)[1] for i in range(10_000)]
    random.Random(7).shuffle(requests)
    return builder.build(), requests


def main() -> None:
    print(f"{'table':24} | {'10':>6} | {'10,000':>6} | ratio")
    for name, shape in SHAPES.items():
        tables = [prepare(shape, routes) for routes in (10, 10_000)]
        rounds = [[router.measure(requests, 20) for router, requests in tables] for _ in range(ROUNDS)]
        small, large = map(min, zip(*rounds, strict=True))
        print(f"{name:24} | {small:6.0f} | {large:6.0f} | {large / small:.2f}")


if __name__ == "__main__":
    main()
