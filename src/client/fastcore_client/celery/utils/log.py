"""Loggers below "celery", so that a project's logging configuration for that name keeps its effect."""

import logging

task_logger = logging.getLogger("celery.task")


def get_logger(name: str) -> logging.Logger:
    """Return the logger called `name`, as a child of the logger "celery"."""
    return _adopt(name, logging.getLogger("celery"))


def get_task_logger(name: str) -> logging.Logger:
    """Return the logger called `name`, as a child of the logger "celery.task"."""
    return _adopt(name, task_logger)


def _adopt(name: str, parent: logging.Logger) -> logging.Logger:
    logger = logging.getLogger(name)
    if logger is not logging.root and logger.name.partition(".")[0] != "celery":
        logger.parent = parent
    return logger
