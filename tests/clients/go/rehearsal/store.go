// The writer that keeps the store busy, and the operator's jobs.

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The churn changes 100 keys per second, of about 2 kB each.
	churnKeys     = 1000
	churnBatch    = 20
	churnFields   = 80
	churnInterval = 200 * time.Millisecond

	// The pods of the smallest store take more than this.
	snapshotMin = 1 << 20

	importPrefix = "/import/"
	importValue  = 10_000
	importBatch  = 50
	importers    = 4
	// The timeout of one request of a job.
	jobTimeout = time.Minute
)

func (r *rehearsal) startChurn(m *meter, history int) {
	m.setClients(1)
	client := r.connect(user, r.endpoints)
	change := func(ctx context.Context, serial int) error {
		var value strings.Builder
		for field := range churnFields {
			fmt.Fprintf(&value, `"field-%d": "value-%d", `, field, field*serial)
		}

		var puts []clientv3.Op
		for offset := range churnBatch {
			key := fmt.Sprintf("/jobs/%d", (serial*churnBatch+offset)%churnKeys)
			puts = append(puts, clientv3.OpPut(key, value.String()))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		return err
	}

	for serial := range history / churnBatch {
		m.insist(jobTimeout, func(ctx context.Context) error { return change(ctx, serial) })
	}
	m.startProbe(writing, churnInterval, change)
}

// load sends incompressible values as fast as the cluster takes them. A transaction reaches the log
// even if its comparison fails.
func (r *rehearsal) load(m *meter, megabytes int, isStored bool) {
	m.setClients(importers)
	client := r.connect(user, r.endpoints)
	defer client.Close()
	comparison := clientv3.Compare(clientv3.Version("/absent"), ">", 0)
	if isStored {
		comparison = clientv3.Compare(clientv3.Version("/absent"), "=", 0)
	}

	batches := int64(megabytes * 1_000_000 / importValue / importBatch)
	var next atomic.Int64
	work := func() {
		value := make([]byte, importValue)
		for batch := next.Add(1); batch <= batches; batch = next.Add(1) {
			var puts []clientv3.Op
			for offset := range importBatch {
				rand.Read(value)
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("%s%d/%d", importPrefix, batch, offset), string(value)))
			}
			m.insist(requestTimeout, func(ctx context.Context) error {
				_, err := client.Txn(ctx).If(comparison).Then(puts...).Commit()
				return err
			})
		}
	}

	var group sync.WaitGroup
	for range importers {
		group.Go(work)
	}
	group.Wait()
}

func (r *rehearsal) deleteImport(m *meter) {
	client := r.connect(root, r.endpoints)
	defer client.Close()

	var revision int64
	m.insist(jobTimeout, func(ctx context.Context) error {
		response, err := client.Delete(ctx, importPrefix, clientv3.WithPrefix())
		if err == nil {
			revision = response.Header.Revision
		}
		return err
	})
	m.insist(jobTimeout, func(ctx context.Context) error {
		_, err := client.Compact(ctx, revision, clientv3.WithCompactPhysical())
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil
		}
		return err
	})
}

// saveSnapshot does what `etcdctl snapshot save` does, but can also discard the snapshot.
func (r *rehearsal) saveSnapshot(m *meter, endpoint, path string) {
	client := r.connect(root, []string{endpoint})
	defer client.Close()
	file := must(os.Create(path))
	defer file.Close()

	snapshot, err := client.Snapshot(context.Background())
	var size int64
	if err == nil {
		size, err = io.Copy(file, snapshot)
	}
	if err == nil && size < snapshotMin {
		err = fmt.Errorf("the snapshot has only %d bytes", size)
	}
	if err == nil && path != os.DevNull {
		err = file.Sync()
	}
	if err != nil {
		m.add(missedGoals, 1)
		m.note(err)
	}
}
