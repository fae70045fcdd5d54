// BullMQ jobs survive leader kills and a split: `soak.js FLAREDB DIRECTORY PORT PORT PORT`.
// The directory holds the nodes' settings and PID files. See run.sh.
'use strict';

const assert = require('node:assert/strict');
const { execFile, spawn } = require('node:child_process');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { promisify } = require('node:util');
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');

const [flaredb, directory, ...ports] = process.argv.slice(2);
const JOBS = Number(process.env.JOBS ?? 10_000);
const KILLS = Number(process.env.KILLS ?? 20);
const NODES = [1, 2, 3];

const address = (node) => ({ host: '127.0.0.1', port: Number(ports[node - 1]) });
const clusterPort = (node) => address(node).port + 3;
const options = (node) => ({ connection: address(node), prefix: '{soak}' });
const report = (error) => console.error(error.message);
const probes = NODES.map((node) => new Redis(clusterPort(node), '127.0.0.1').on('error', report));

async function waitFor(description, condition) {
  const deadline = Date.now() + 300_000;
  while (!(await Promise.resolve(condition()).catch(report))) {
    assert(Date.now() < deadline, `timed out waiting until ${description}`);
    await sleep(50);
  }
}

// Returns the group that owns a slot and its leader, once it has one.
async function owner(slot) {
  let found;
  await waitFor('the slot has a leader', async () => {
    const lines = (await probes[0].info()).matchAll(/^group(\d+):slots=(\d+)-(\d+),leader=(\d+)/gm);
    found = [...lines].map((line) => line.slice(1).map(Number))
      .find(([, first, last, leader]) => first <= slot && slot <= last && leader > 0);
    return found;
  });
  return { group: found[0], leader: found[3] };
}

async function restart(node) {
  const log = fs.openSync(`${directory}/node-${node}.log`, 'a');
  const args = ['start', '--config', `${directory}/node-${node}.toml`];
  const child = spawn(flaredb, args, { stdio: ['ignore', log, log] });
  fs.writeFileSync(`${directory}/node-${node}.pid`, String(child.pid));
  for (const probe of probes) {
    const isReady = async () => (await probe.cluster('info')).includes('cluster_state:ok');
    await waitFor('every slot has a leader', isReady);
  }
}

async function main() {
  const acknowledged = new Set();
  let [quota, attempts, runs] = [0, 0, 0];
  const queues = NODES.map((node) => new Queue('soak', options(node)).on('error', report));
  const produce = async (queue) => {
    for (;;) {
      if (acknowledged.size < quota) {
        const jobId = `job-${attempts++}`;
        // BullMQ counts an error reply to a job's completion as a failed attempt.
        const settings = { jobId, attempts: 100 };
        await queue.add('job', {}, settings).then(() => acknowledged.add(jobId), report);
      } else {
        await sleep(20);
      }
    }
  };
  [...queues, ...queues].forEach(produce);
  // A job whose worker loses a reply is stalled, and runs again when its lock has expired.
  const recovery = { lockDuration: 5000, stalledInterval: 2000, maxStalledCount: 100 };
  for (const node of NODES) {
    const settings = { ...options(node), ...recovery, concurrency: 4, runRetryDelay: 200 };
    new Worker('soak', async () => runs++, settings).on('error', report);
  }

  const slot = await probes[0].cluster('keyslot', '{soak}');
  const share = Math.ceil(JOBS / (KILLS + 1));
  for (let fault = 0; fault <= KILLS; fault++) {
    const { group, leader } = await owner(slot);
    quota += share;
    await waitFor('jobs are acknowledged', () => acknowledged.size >= quota - share * 0.8);
    if (fault === Math.floor(KILLS / 2)) {
      const split = `admin --at 127.0.0.1:${clusterPort(1)} group split ${group} --slot ${slot}`;
      await promisify(execFile)(flaredb, split.split(' '));
      await waitFor('the queue has moved', async () => (await owner(slot)).group !== group);
      continue;
    }
    process.kill(Number(fs.readFileSync(`${directory}/node-${leader}.pid`)), 'SIGKILL');
    await waitFor('two nodes accept jobs', () => acknowledged.size >= quota);
    await restart(leader);
  }

  await waitFor('the queue is empty', async () => {
    const counts = await queues[0].getJobCounts('waiting', 'active');
    return acknowledged.size >= quota && counts.waiting + counts.active === 0;
  });
  const expected = [...acknowledged];
  let completed;
  await waitFor('the last jobs are completed', async () => {
    completed = new Set(await queues[0].getRanges(['completed'], 0, -1));
    return completed.size >= expected.length;
  });
  const lost = expected.filter((id) => !completed.has(id));
  assert.deepEqual(lost, []);
  console.log(`${expected.length} jobs acknowledged, ${KILLS} leader kills, 1 split: `
    + `${lost.length} lost; ${completed.size} completed in ${runs} runs`);
  process.exit(0);
}

main();
