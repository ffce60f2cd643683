"""Loads route lists with two providers (a, b), two rate limits and two upstreams (u, v)."""

from pathlib import Path
from typing import Any

from fastcore_services.gateway.config import load_settings

HEAD = f"""\
auth: {{providers: {{a: &keys {{api_keys: {{header: X-Key, keys: [{{sha256: '{"0" * 64}', subject: ann}}]}}}}, b: *keys}}}}
rate_limits: {{slow: {{rate: 1}}, fast: {{rate: 9}}}}
upstreams: {{u: {{targets: [a:1]}}, v: {{targets: [b:1]}}}}
"""
ENVIRONMENT = {"OFF": "false", "HIDDEN": "hunter2"}


def load(text: str, file: str | Path = "g.yaml") -> Any:
    return load_settings(str(file), text=HEAD + text, environ=ENVIRONMENT)


def errors(text: str, file: str | Path = "g.yaml") -> list[str]:
    return [str(problem) for problem in load(text, file).problems]
