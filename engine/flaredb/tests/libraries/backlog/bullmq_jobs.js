// The producer and the workers of BullMQ: `bullmq_jobs.js produce FIRST END BYTES` or `work COUNT`.
'use strict';

const fs = require('node:fs');
const { Queue, Worker } = require('bullmq');

const { LEDGER, QUEUE, REDIS_URL } = process.env;
const role = process.argv[2];
const numbers = process.argv.slice(3).map(Number);
const options = { connection: { url: REDIS_URL } };

/** @type {(first: number, end: number, payload: string) => Promise<void>} */
async function produce(first, end, payload) {
  const queue = new Queue(QUEUE, options);
  for (let number = first; number < end; number++) await queue.add('record', { number, payload });
  await queue.close();
}

/** @type {(job: import('bullmq').Job<{ number: number }>) => Promise<void>} */
async function record(job) {
  fs.appendFileSync(LEDGER, `${String(job.data.number).padStart(9)}\n`);
}

if (role === 'produce') {
  const [first, end, bytes] = numbers;
  produce(first, end, 'x'.repeat(bytes));
} else {
  for (let n = 0; n < numbers[0]; n++) {
    new Worker(QUEUE, record, options).on('error', (error) => console.error(error.message));
  }
}
