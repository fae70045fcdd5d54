// Four producers and eight workers on one BullMQ queue with default options.
// Prints one line when the warm-up ends, and then the result as one line of JSON.
'use strict';

const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const { Redis } = require('ioredis');

const { ports, warmup, seconds, orderByKey } = JSON.parse(process.argv[1]);
const result = { jobs: 0, nanos: [], errors: { count: 0, first: null } };

function recordError(error) {
  result.errors.count++;
  result.errors.first ??= error.message;
}

async function connect(client) {
  const port = ports[client % ports.length];
  const connection = new Redis({ host: '127.0.0.1', port, maxRetriesPerRequest: null });
  if (orderByKey) await connection.call('FLARE.ORDER', 'KEY');
  return { connection };
}

async function produce(queue) {
  for (;;) {
    const start = process.hrtime.bigint();
    const record = () => result.nanos.push(Number(process.hrtime.bigint() - start));
    await queue.add('job', {}).then(record, recordError);
  }
}

async function main() {
  for (let client = 0; client < 8; client++) {
    new Worker('bench', async () => {}, await connect(client))
      .on('completed', () => result.jobs++)
      .on('failed', (_, error) => recordError(error))
      .on('error', recordError);
  }
  for (let client = 8; client < 12; client++) {
    produce(new Queue('bench', await connect(client)).on('error', recordError));
  }
  await sleep(warmup * 1000);
  Object.assign(result, { jobs: 0, nanos: [] });
  console.log('measuring');
  await sleep(seconds * 1000);
  process.stdout.write(`${JSON.stringify(result)}\n`, () => process.exit(0));
}

// ioredis reconnects forever if a server has died.
setTimeout(() => process.exit(1), (warmup + seconds + 30) * 1000);
main();
