// Drives node-redis and Keyv, with default settings. Usage: clients.js URL
'use strict';

const assert = require('node:assert/strict');
const { createClient, WatchError } = require('redis');
const { Keyv } = require('keyv');
const KeyvRedis = require('@keyv/redis').default;

const url = process.argv[2];
const keys = Array.from({ length: 100 }, (_, n) => `key:${n}`);

async function collect(iterator) {
  const items = [];
  for await (const item of iterator) items.push(item);
  return items;
}

async function checkNodeRedis() {
  const client = await createClient({ url }).connect();
  // Commands of one tick are pipelined.
  await Promise.all(keys.map((key) => client.set(key, key)));
  assert.deepEqual(await client.mGet(keys), keys);
  assert.deepEqual((await collect(client.scanIterator())).flat().sort(), [...keys].sort());
  assert.equal(await client.mSet({ a: '1', b: '2' }), 'OK');
  const replies = await client.multi().incr('a').hSet('h', 'f', 'v').get('b').exec();
  assert.deepEqual(replies, [2, 1, '2']);

  const other = await client.duplicate().connect();
  await client.watch(['a', 'b']);
  await other.incr('b');
  await assert.rejects(client.multi().incr('a').incr('b').exec(), WatchError);
  assert.deepEqual(await client.mGet(['a', 'b']), ['2', '3']);
  assert.equal(await client.del([...keys, 'a', 'b', 'h']), keys.length + 3);
  assert.equal(await client.dbSize(), 0);
  await Promise.all([client.close(), other.close()]);
}

async function checkKeyv() {
  const [cache, other] = [{}, { namespace: 'other' }].map((o) => new Keyv(new KeyvRedis(url), o));
  // Keyv reports most failures only as events.
  for (const keyv of [cache, other]) keyv.on('error', fail);
  assert.equal(await other.set('kept', { n: 1 }, 60_000), true);
  await cache.setMany(keys.map((key) => ({ key, value: key })));
  assert.deepEqual(await cache.getMany(keys), keys);
  assert.deepEqual(await cache.hasMany([keys[0], 'missing']), [true, false]);
  const values = (await collect(cache.iterator())).map(([, value]) => value);
  assert.deepEqual(values.sort(), [...keys].sort());
  assert.deepEqual(await cache.deleteMany(keys.slice(0, 10)), Array(10).fill(true));
  assert.deepEqual([await cache.has(keys[9]), await cache.get(keys[10])], [false, keys[10]]);
  await cache.clear();
  assert.deepEqual(await cache.getMany(keys), keys.map(() => undefined));
  assert.deepEqual(await other.get('kept'), { n: 1 });
  await Promise.all([cache.disconnect(), other.disconnect()]);
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

checkNodeRedis()
  .then(checkKeyv)
  .then(() => console.log(`node-redis ${require('redis/package.json').version} and Keyv work`))
  .catch(fail);
