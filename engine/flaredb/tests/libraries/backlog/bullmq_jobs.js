// The producer and the workers of BullMQ: `bullmq_jobs.js produce JOBS BYTES` or `work WORKERS`.
'use strict';

const fs = require('node:fs');
const { Queue, Worker } = require('bullmq');

const { LEDGER, QUEUE, REDIS_URL } = process.env;
const [role, count, bytes] = process.argv.slice(2);
const options = { connection: { url: REDIS_URL } };

/** @type {(jobs: number, payload: string) => Promise<void>} */
async function produce(jobs, payload) {
  const queue = new Queue(QUEUE, options);
  for (let number = 0; number < jobs; number++) await queue.add('record', { number, payload });
  await queue.close();
}

/** @type {(job: import('bullmq').Job<{ number: number }>) => Promise<void>} */
async function record(job) {
  fs.appendFileSync(LEDGER, `${String(job.data.number).padStart(9)}\n`);
}

if (role === 'produce') {
  produce(Number(count), 'x'.repeat(Number(bytes)));
} else {
  for (let n = 0; n < Number(count); n++) {
    new Worker(QUEUE, record, options).on('error', (error) => console.error(error.message));
  }
}
