"""`fastcore worker`: runs the jobs of a program that uses fastcore_client."""

import argparse

from fastcore_client._worker import command
from fastcore_services.cli.commands import SUMMARIES


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    command.add(subparsers, SUMMARIES["worker"])
