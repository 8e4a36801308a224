// Campaigns in an election until it is killed. The arguments are its name and an endpoint.

const { Etcd3 } = require("etcd3");

const [name, hosts] = process.argv.slice(2);
new Etcd3({ hosts }).election(name, 60).campaign("node").on("error", console.error);
