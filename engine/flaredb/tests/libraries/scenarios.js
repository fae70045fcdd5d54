// Scenarios for the Node.js libraries: `scenarios.js NAME PORT PORT PORT`. See run.sh.
// Each scenario spreads its clients over the ports and returns a summary of its checks.
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const http = require('node:http');
const { setTimeout: sleep } = require('node:timers/promises');
const Redis = require('ioredis');

const [name, ...ports] = process.argv.slice(2);
const TIMEOUT_MS = 90_000;

const address = (n) => ({ host: '127.0.0.1', port: Number(ports[n % 3]) });
const connect = (n) => new Redis(address(n));
const connectNodeRedis = (n) => require('redis').createClient({ socket: address(n) }).connect();
const range = (count) => [...Array(count).keys()];

async function waitFor(description, condition) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting until ${description}`);
    await sleep(50);
  }
}

async function redlock() {
  const Redlock = require('redlock');
  // Each manager has one server: the three ports lead to the same data.
  const manager = (n, retryCount) => new Redlock([connect(n)], { retryCount, retryDelay: 20 });
  const client = connect(2);

  // These keys are in different groups.
  const resources = range(6).map((n) => `redlock:account:${n}`);
  const lock = await manager(0, 0).lock(resources, 100_000);
  await assert.rejects(manager(1, 1).lock(resources.slice(3), 100_000), { name: 'LockError' });
  await lock.extend(300_000);
  assert((await client.ttl(resources[5])) > 100);
  await lock.unlock();
  assert.equal(await client.exists(resources), 0);

  await Promise.all(range(3).map(async (n) => {
    const [locks, own] = [manager(n, -1), connect(n)];
    for (const _ of range(10)) {
      const held = await locks.lock('redlock:counter', 100_000);
      await own.set('redlock:count', Number(await own.get('redlock:count')) + 1);
      await held.unlock();
    }
  }));
  assert.equal(await client.get('redlock:count'), '30');
  return 'a lock on 6 keys, extend; 30 of 30 guarded increments';
}

async function rateLimiterFlexible() {
  const { RateLimiterRedis, RateLimiterRes } = require('rate-limiter-flexible');
  const stores = [
    { storeClient: connect(0) },
    { storeClient: connect(1) },
    { storeClient: await connectNodeRedis(2), useRedisPackage: true },
  ];
  const isAllowed = (limiter, key) => limiter.consume(key).then(() => true, (refusal) => {
    if (refusal instanceof RateLimiterRes) return false;
    throw refusal;
  });
  const limiters = stores.map((s) => new RateLimiterRedis({ ...s, points: 20, duration: 3600 }));
  const allowed = await Promise.all(range(60).map((n) => isAllowed(limiters[n % 3], 'user')));
  assert.equal(allowed.filter(Boolean).length, 20);
  assert.equal((await limiters[0].get('user')).consumedPoints, 60);
  assert.equal((await limiters[1].reward('user', 45)).remainingPoints, 5);
  assert.equal((await limiters[2].penalty('user', 2)).remainingPoints, 3);
  await limiters[0].block('user', 3600);
  assert(!(await isAllowed(limiters[1], 'user')));
  assert(await limiters[2].delete('user'));
  assert(await isAllowed(limiters[0], 'user'));

  const brief = new RateLimiterRedis({ ...stores[0], points: 1, duration: 1 });
  await waitFor('the limit is reached', async () => !(await isAllowed(brief, 'brief')));
  await waitFor('the window has passed', () => isAllowed(brief, 'brief'));
  return '20 of 60 requests allowed; reward, penalty, block, expiry';
}

async function bullmq() {
  const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq');
  // BullMQ's scripts build key names, so it needs a hash tag, as on Redis Cluster.
  const options = (n) => ({ connection: address(n), prefix: '{bull}' });
  const queue = new Queue('work', options(0));
  const events = new QueueEvents('work', { ...options(2), lastEventId: '0' });
  const [order, progress, errors] = [[], [], []];
  events.on('progress', ({ data }) => progress.push(data));
  const result = (job) => job.waitUntilFinished(events, TIMEOUT_MS);
  const processors = {
    square: (job) => job.data.n ** 2,
    ordered: (job) => order.push(job.opts.priority),
    delayed: (job) => Date.now() - job.timestamp,
    flaky: (job) => (job.attemptsMade < 2 ? assert.fail('expected failure') : job.attemptsMade),
    broken: () => assert.fail('expected failure'),
    sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
    report: async (job) => {
      await job.log('started');
      await job.updateProgress(50);
    },
    tick: () => order.push('tick'),
  };
  const startWorker = (n, concurrency) => {
    const run = async (job) => processors[job.name](job);
    const worker = new Worker('work', run, { ...options(n), concurrency });
    return worker.on('error', (error) => errors.push(error));
  };

  const ordered = [];
  for (const priority of [3, 1, 4, 2]) ordered.push(await queue.add('ordered', {}, { priority }));
  const workers = [startWorker(1, 1)];
  await Promise.all(ordered.map(result));
  assert.deepEqual(order, [1, 2, 3, 4]);

  workers.push(startWorker(2, 4));
  const square = (n) => ({ name: 'square', queueName: 'work', data: { n } });
  const squares = await queue.addBulk(range(50).map(square));
  assert.deepEqual(await Promise.all(squares.map(result)), range(50).map((n) => n * n));
  assert((await result(await queue.add('delayed', {}, { delay: 500 }))) >= 500);
  const retries = { attempts: 3, backoff: { type: 'exponential', delay: 50 } };
  assert.equal(await result(await queue.add('flaky', {}, retries)), 2);
  await assert.rejects(result(await queue.add('broken', {})), /expected failure/);

  const flow = { name: 'sum', queueName: 'work', children: [1, 2, 3].map(square) };
  assert.equal(await result((await new FlowProducer(options(1)).add(flow)).job), 14);

  const report = await queue.add('report', {});
  await result(report);
  await waitFor('the progress event has arrived', () => progress.includes(50));
  assert.deepEqual((await queue.getJobLogs(report.id)).logs, ['started']);

  await queue.pause();
  const unique = { deduplication: { id: 'one' } };
  const held = await queue.add('square', { n: 9 }, unique);
  assert.equal((await queue.add('square', { n: 10 }, unique)).id, held.id);
  await queue.resume();
  assert.equal(await result(held), 81);
  const counts = await queue.getJobCounts('completed', 'failed', 'active', 'delayed');
  assert.deepEqual(counts, { completed: 62, failed: 1, active: 0, delayed: 0 });

  await queue.upsertJobScheduler('ticks', { every: 200, limit: 3 }, { name: 'tick' });
  await waitFor('the scheduler has run three times', () => order.length === 7);
  await Promise.all(workers.map((worker) => worker.close()));
  assert.equal((await queue.clean(0, 1000, 'completed')).length, 65);
  await queue.obliterate();
  assert.deepEqual(await connect(0).keys('{bull}:work:[0-9]*'), []);
  assert.deepEqual(errors, []);
  return '2 workers, 66 jobs: priorities, delay, retries, flow, events, pause, scheduler, clean';
}

// Two socket.io servers on different nodes, with one client each.
async function socketIo(createAdapter) {
  const { Server } = require('socket.io');
  const [servers, clients, received] = [[], [], [[], []]];
  for (const n of range(2)) {
    const listener = http.createServer().listen(0, '127.0.0.1');
    await once(listener, 'listening');
    const server = new Server(listener, { adapter: await createAdapter(n) });
    server.on('connection', (socket) => socket.join(`room${n}`));
    server.on('identify', (reply) => reply(n));
    const client = require('socket.io-client').io(`http://127.0.0.1:${listener.address().port}`);
    client.on('news', (item) => received[n].push(item));
    client.on('question', (reply) => reply(n));
    await once(client, 'connect');
    servers.push(server);
    clients.push(client);
  }
  for (const server of servers) {
    const serverCount = () => server.of('/').adapter.serverCount();
    await waitFor('the servers see each other', async () => (await serverCount()) === 2);
  }

  for (const n of range(100)) servers[0].emit('news', n);
  await waitFor('the broadcasts have arrived', () => received.every((all) => all.length >= 100));
  assert.deepEqual(received, [range(100), range(100)]);
  const binary = Buffer.from([0, 13, 10, 255]);
  servers[1].to('room0').emit('news', binary);
  await waitFor('the room has its message', () => received[0].length > 100);
  assert.deepEqual([received[0].slice(100), received[1].slice(100)], [[binary], []]);

  const sockets = await servers[0].fetchSockets();
  assert.deepEqual(sockets.map(({ id }) => id).sort(), clients.map(({ id }) => id).sort());
  assert.deepEqual(await servers[0].serverSideEmitWithAck('identify'), [1]);
  assert.deepEqual((await servers[1].timeout(TIMEOUT_MS).emitWithAck('question')).sort(), [0, 1]);
  servers[0].in('room1').disconnectSockets();
  await waitFor('the remote client is disconnected', () => clients[1].disconnected);
  return '2 servers: 100 broadcasts in order, rooms, fetchSockets, acknowledgements';
}

const adapters = () => require('@socket.io/redis-adapter');
const scenarios = {
  redlock,
  'rate-limiter-flexible': rateLimiterFlexible,
  bullmq,
  'socket.io': () => socketIo((n) => adapters().createAdapter(connect(n), connect(n))),
  'socket.io-sharded': () => socketIo(async (n) => {
    return adapters().createShardedAdapter(await connectNodeRedis(n), await connectNodeRedis(n));
  }),
};

// An exception ends the process with an error; open connections must not keep it alive otherwise.
scenarios[name]().then((summary) => {
  console.log(summary);
  process.exit(0);
});
