// What programs do with etcd3 for Node: with users, over TLS.
//
// tests/black_box/applications/clients.rs gives the arguments. Every operation is asserted; the last line says that
// all of it was done.

const assert = require('assert');
const fs = require('fs');
const { Etcd3 } = require('etcd3');

const [tlsPort, , authority] = process.argv.slice(2);
const options = {
  // grpc-js sends the host as the TLS server name, and Node.js rejects an IP address there.
  hosts: `https://localhost:${tlsPort}`,
  credentials: { rootCertificate: fs.readFileSync(authority) },
};
const connect = (username, password) => new Etcd3({ ...options, auth: { username, password } });

async function main() {
  // Users and roles: this one gets what it needs from the root.
  const root = connect('root', 'secret');
  const role = await root.role('node').create();
  await role.grant({ permission: 'Readwrite', range: root.range({ prefix: 'app/' }) });
  const user = await root.user('node').create('secret');
  await user.addRole('node');
  assert.deepStrictEqual((await user.roles()).map((one) => one.name), ['node']);
  root.close();
  const client = connect('node', 'secret');

  // Keys, many at a time over one connection.
  await client.put('app/name').value('first');
  assert.strictEqual(await client.get('app/name').string(), 'first');
  const value = 'v'.repeat(10_000);
  await Promise.all([...Array(300).keys()].map((i) => client.put(`app/many/${i}`).value(value)));
  const many = await client.getAll().prefix('app/many/').strings();
  assert.strictEqual(Object.values(many).filter((read) => read === value).length, 300);
  assert.strictEqual((await client.delete().prefix('app/many/')).deleted, '300');

  // A transaction.
  const txn = await client
    .if('app/name', 'Value', '==', 'first')
    .then(client.put('app/name').value('second'))
    .else(client.get('app/name'))
    .commit();
  assert(txn.succeeded);

  // A watch, which sees large values, too.
  const watcher = await client.watch().prefix('app/watched/').create();
  const seen = new Promise((resolve) => {
    const events = [];
    watcher.on('put', (kv) => events.push(kv.value.length));
    watcher.on('delete', () => resolve(events));
  });
  for (const length of [1, 100_000, 1_000_000]) {
    await client.put('app/watched/a').value('v'.repeat(length));
  }
  await client.delete().key('app/watched/a');
  assert.deepStrictEqual(await seen, [1, 100_000, 1_000_000]);
  await watcher.cancel();

  // A lease and its key.
  const lease = client.lease(60);
  await lease.put('app/leased').value('x');
  await lease.keepaliveOnce();
  await lease.revoke();
  assert.strictEqual(await client.get('app/leased').string(), null);

  // A lock, and an election.
  const lock = await client.lock('app/lock').acquire();
  await assert.rejects(client.lock('app/lock').acquire());
  await lock.release();
  const election = client.namespace('app/').election('job', 10);
  const campaign = election.campaign('me');
  await new Promise((resolve, reject) => campaign.on('elected', resolve).on('error', reject));
  assert.strictEqual(await election.leader(), 'me');
  await campaign.resign();

  // What this user may not.
  await assert.rejects(async () => client.put('private').value('x'), /permission denied/);
  client.close();
}

main().then(
  () => console.log('etcd3 for Node: all done'),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
