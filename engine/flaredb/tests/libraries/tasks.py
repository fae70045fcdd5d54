"""The functions that the RQ and Celery workers of scenarios.py run."""

import os

from celery import Celery
from rq import get_current_job

URL = f"redis://127.0.0.1:{os.environ['TASKS_PORT']}/0"
app = Celery("tasks", broker=URL, backend=URL)


def square(n):
    return n * n


def fail():
    raise ValueError("expected failure")


def fail_once():
    job = get_current_job()
    job.meta["attempts"] = job.meta.get("attempts", 0) + 1
    job.save_meta()
    if job.meta["attempts"] == 1:
        fail()
    return job.meta["attempts"]


@app.task
def add(a, b):
    return a + b


@app.task(acks_late=True)
def total(numbers):
    return sum(numbers)


@app.task
def broken():
    fail()


@app.task(bind=True)
def flaky(task):
    if task.request.retries < 2:
        raise task.retry(countdown=0.1)
    return task.request.retries
