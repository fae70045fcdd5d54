"""The producer of RQ: `rq_jobs.py FIRST END BYTES`."""

import os
import secrets
import sys

from redis import Redis
from rq import Queue

queue = Queue(os.environ["QUEUE"], connection=Redis.from_url(os.environ["REDIS_URL"]))
first, end, size = map(int, sys.argv[1:])
# RQ compresses its jobs, so the payload is random.
payload = secrets.token_urlsafe(size)[:size]
for number in range(first, end):
    queue.enqueue("ledger.record", number, payload)
