"""`fastcore worker`: runs the jobs of a program that uses fastcore_client."""

import argparse

from fastcore_client._shared import worker_command
from fastcore_services.cli.commands import SUMMARIES


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    worker_command.add(subparsers, SUMMARIES["worker"])
