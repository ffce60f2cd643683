"""The gateway's checks that consist of a threshold on one metric."""

from collections.abc import Container, Iterator

from fastcore.metrics import Metrics
from fastcore_services.common.problems.checks import Check, Current, Failures, Level, Series
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.gateway.problems import conditions

GRPC_SERVER_ERRORS = {"UNKNOWN", "DEADLINE_EXCEEDED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"}


def metric_checks(metrics: Metrics, prefix: str) -> list[Check]:
    def series(name: str, by: str = "", **where: Container[str]) -> Series:
        return Series(metrics, f"{prefix}_{name}", by, where)

    lost_lines = "The gateway has lost {failures} lines of its access log in {time}."
    lost_spans = "The gateway has lost the spans of {failures} requests in {time}."
    return [
        Failures(
            conditions.GRPC_ERRORS,
            series("grpc_calls", "upstream", code=GRPC_SERVER_ERRORS),
            "On the upstream {subject}, {failures} of {events} gRPC calls in {time} failed.",
            share=0.05,
        ),
        Failures(conditions.HOOKS_FAILING, series("hook_failures"), "{failures} calls of hooks in {time} failed."),
        Current(lambda: _observe_redis(series("redis_unavailable", "feature"), series("limit_redis_unreachable"))),
        Level(
            conditions.CERTIFICATE_UNREADABLE,
            series("tls_reload_failing"),
            "A changed certificate cannot be loaded, so the previous one is still in use.",
        ),
        Level(
            conditions.ACME_FAILING,
            series("acme_certificate_due", "domain"),
            "The gateway cannot obtain or renew the certificate for {subject}.",
        ),
        Level(
            conditions.OUT_OF_FILE_DESCRIPTORS,
            series("accept_failing"),
            "The gateway cannot accept connections, because {value} of its workers have no file descriptor left.",
        ),
        Failures(
            conditions.LIMIT_TABLE_FULL,
            series("limit_table_full"),
            "The table of rate limit keys is full: the keys of {failures} requests in {time} did not fit.",
        ),
        Level(
            conditions.METRICS_NEARLY_FULL,
            series("metrics_used_percent"),
            "The gateway's registry of metrics is {value}% full.",
            above=90,
        ),
        Failures(conditions.ACCESS_LOG_LINES_LOST, series("log_lost"), lost_lines),
        Failures(conditions.ACCESS_LOG_LINES_LOST, series("log_dropped_lines"), lost_lines),
        Failures(conditions.SPANS_LOST, series("spans_lost"), lost_spans),
        Failures(conditions.SPANS_LOST, series("spans_dropped"), lost_spans),
        Failures(
            conditions.HTTP2_FLOODS,
            series("http2_failures"),
            "{failures} HTTP/2 connections in {time} were closed for a protocol error or for flooding.",
            per_second=1,
        ),
    ]


def _observe_redis(workers_by_feature: Series, workers_without_limits: Series) -> Iterator[Observation]:
    features = [feature for feature, (workers, _) in workers_by_feature.totals().items() if workers]
    if workers_without_limits.total():
        features.append("rate limits")
    if features:
        summary = f"Redis is unavailable for {', '.join(features)}, so each gateway acts on its own."
        yield conditions.REDIS_UNAVAILABLE.observed(summary)
