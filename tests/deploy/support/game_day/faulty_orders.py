"""The example application, with faults that a file in the directory $FAULTS turns on."""

import os
import time
from pathlib import Path

import falcon
from orders import application, jobs


def has_fault(name: str) -> bool:
    return Path(os.environ["FAULTS"], name).exists()


@jobs.task(retry=0)
def send_receipt() -> None:
    if has_fault("failing-task"):
        raise ConnectionRefusedError("the mail server is down")


@jobs.task(queue="exports")
def export() -> None:
    # The queue's worker has one slot, and a job arrives every two seconds.
    if has_fault("slow-task"):
        time.sleep(5)


@jobs.task
def synchronize() -> None:
    while has_fault("stuck-job"):
        time.sleep(0.2)


class Report:
    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        if has_fault("failing-route"):
            raise KeyError("total")
        if has_fault("slow-route"):
            time.sleep(3)
        resp.media = {"total": 42}


class Jobs:
    def on_post(self, req: falcon.Request, resp: falcon.Response, task: str) -> None:
        for _ in range(req.get_param_as_int("count", default=1)):
            {"send_receipt": send_receipt, "export": export, "synchronize": synchronize}[task].enqueue()
        resp.status = falcon.HTTP_202


application.add_route("/report", Report())
application.add_route("/jobs/{task}", Jobs())

if has_fault("crash") and "SERVER_SOFTWARE" in os.environ:  # gunicorn sets that variable, so the workers still start.
    raise ImportError("the release is broken")
