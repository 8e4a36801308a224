// Pins Vitess, whose own tests of its etcd topology server run on quoin; go.sum has the hashes.
module quoin/tests/programs/vitess

go 1.27

require vitess.io/vitess v0.24.6
