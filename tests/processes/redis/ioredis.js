// Uses ioredis with nothing but a URL: node ioredis.js URL
const assert = require("node:assert");
const Redis = require("ioredis");

async function main(redis) {
  assert.equal(await redis.set("a", "1", "EX", 100), "OK");
  const counts = await Promise.all(Array.from({ length: 200 }, () => redis.incr("n")));
  assert.deepEqual(counts, Array.from({ length: 200 }, (_, at) => at + 1));
  await Promise.all(counts.map((n) => redis.set(`k${n}`, Buffer.from([n, 255]))));
  assert.deepEqual(await redis.getBuffer("k7"), Buffer.from([7, 255]));

  const keys = new Set();
  for await (const page of redis.scanStream({ match: "k*" })) page.forEach((key) => keys.add(key));
  assert.equal(keys.size, 200);

  const replies = await redis.multi().incr("a").mget("a", "none").exec();
  assert.deepEqual(replies, [[null, 2], [null, ["2", null]]]);
  await redis.watch("a");
  await redis.set("a", "3");
  assert.equal(await redis.multi().del("a").exec(), null);

  redis.defineCommand("take", { numberOfKeys: 1, lua: "return redis.call('getdel', KEYS[1])" });
  assert.deepEqual([await redis.take("a"), await redis.take("a")], ["3", null]);
  await assert.rejects(redis.lpush("l", 1), /no other data types/);
  await redis.quit();
  console.log("done");
}

main(new Redis(process.argv[2]));
