"""Compare the time per match with 10 routes and with 10,000 routes, for each kind of rule.

    python -m perf.micro.bench_router

Each table matches 10,000 distinct request objects in random order, 20 times per round. Requests
are spread uniformly over the routes, so the large table has more CPU cache misses than with real, skewed traffic. Each
result includes about 2 ns of loop overhead. For scale, a whole proxied request takes about 20,000 ns.
"""

import random
from collections.abc import Callable

from fastcore._internal.proxy.router import Router, RouterBuilder
from perf.support import loadlib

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
    print(loadlib.HEADER)
    rows = []
    for name, shape in SHAPES.items():
        tables = [prepare(shape, routes) for routes in (10, 10_000)]
        rounds = [[router.measure(requests, 20) for router, requests in tables] for _ in range(loadlib.PAIRS)]
        small, large = zip(*rounds, strict=True)
        label = f"{name}, 10,000 routes (baseline: 10 routes)"
        rows.append(loadlib.row(label, "ns per match", large, small, less_is_better=True, kind="baseline"))
        print(rows[-1], flush=True)
    loadlib.write_results("router", rows, {}, {})


if __name__ == "__main__":
    main()
