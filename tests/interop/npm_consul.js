// A program of a user of the npm package `consul`. Its arguments are the ports of two proxies.
const assert = require("node:assert/strict");
const { on } = require("node:events");
const Consul = require("consul");

const [one, two] = process.argv.slice(2).map((port) => new Consul({ host: "127.0.0.1", port }));

async function keys() {
  const key = "js/é b";
  assert.ok(!(await one.kv.get(key)));
  assert.equal(await one.kv.set({ key, value: "1", flags: 7 }), true);
  const found = await two.kv.get(key);
  assert.deepEqual([found.Key, found.Value, found.Flags], [key, "1", 7]);
  assert.equal(await one.kv.set({ key, value: "2", cas: found.ModifyIndex }), true);
  assert.ok(!(await two.kv.set({ key, value: "3", cas: found.ModifyIndex })));
  await one.transaction.create([{ KV: { Verb: "set", Key: "js/d/a", Value: "dg==" } }]);
  assert.deepEqual(await two.kv.keys({ key: "js/", separator: "/" }), ["js/d/", key]);
  await one.kv.del({ key: "js/", recurse: true });
  assert.ok(!(await two.kv.get({ key: "js/", recurse: true })));
}

async function watchedLock() {
  const key = "js/leader";
  const { ID } = await one.session.create({ name: "js", ttl: "600s" });
  assert.equal((await two.session.get(ID)).Name, "js");
  assert.equal((await two.session.renew(ID))[0].ID, ID);
  const watch = two.watch({ method: two.kv.get, options: { key } });
  const changes = on(watch, "change");
  const next = async () => (await changes.next()).value[0];
  assert.ok(!(await next()));
  assert.equal(await one.kv.set({ key, value: "me", acquire: ID }), true);
  assert.equal((await next()).Session, ID);
  await one.session.destroy(ID);
  assert.equal((await next()).Session, undefined);
  await one.kv.del(key);
  assert.ok(!(await next()));
  watch.end();
}

keys()
  .then(watchedLock)
  .then(() => console.log("done"));
