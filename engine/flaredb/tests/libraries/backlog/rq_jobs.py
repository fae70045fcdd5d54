"""The producer of RQ: `rq_jobs.py JOBS BYTES`."""

import os
import secrets
import sys

from redis import Redis
from rq import Queue

queue = Queue(os.environ["QUEUE"], connection=Redis.from_url(os.environ["REDIS_URL"]))
# RQ compresses its jobs, so the payload is random.
jobs, payload = int(sys.argv[1]), secrets.token_urlsafe(int(sys.argv[2]))[: int(sys.argv[2])]
for number in range(jobs):
    queue.enqueue("ledger.record", number, payload)
