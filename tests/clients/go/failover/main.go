// Writes, reads and renews a lease with clientv3 while the leader is killed, and checks the results.
//
// Each argument lists the endpoints of one client, separated by commas. The test sends one command per
// line, each of which gets one line in response:
//
//	start N  starts the workers of every client except number N, and returns once all have written
//	stop     lets each worker make a few more rounds, and prints the counts since the start
//
// Revisions give the order of all operations. The history is linearizable if each write gets its own
// revision, no response has a revision below one that was returned before its call, and each read
// returns the latest write.
package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	workersPerMember = 8
	roundsAfterStop  = 3
	callTimeout      = 30 * time.Second
)

type run struct {
	sync.Mutex
	workers              sync.WaitGroup
	stopped              atomic.Bool
	revision             int64
	written              map[int64]bool
	calls, failed, wrong int
	slowestWrite         time.Duration
	first                string
}

// call times one operation, which returns its revision and a description of any wrong result.
func (r *run) call(isWrite bool, operation func(context.Context) (int64, string, error)) bool {
	r.Lock()
	before := r.revision
	r.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	began := time.Now()
	revision, wrong, err := operation(ctx)
	took := time.Since(began)
	r.Lock()
	defer r.Unlock()
	r.calls++
	if isWrite {
		r.slowestWrite = max(r.slowestWrite, took)
	}
	if err != nil {
		r.failed++
		r.first = cmp.Or(r.first, err.Error())
		return false
	}
	if revision != 0 && (revision < before || isWrite && (revision == before || r.written[revision])) {
		wrong = fmt.Sprintf("revision %d was returned after %d", revision, before)
	}
	if wrong != "" {
		r.wrong++
		r.first = cmp.Or(r.first, wrong)
	}
	r.written[revision] = r.written[revision] || isWrite
	r.revision = max(r.revision, revision)
	return true
}

// work uses its own key, whose version counts the writes that were applied.
func (r *run) work(client *clientv3.Client, key string, lease clientv3.LeaseID, started func()) {
	check := func(found, expected int64) string {
		if found == expected {
			return ""
		}
		return fmt.Sprintf("%s has version %d after %d writes", key, found, expected)
	}
	var version int64
	put := func(ctx context.Context) (int64, string, error) {
		response, err := client.Put(ctx, key, "v", clientv3.WithPrevKV())
		if err != nil {
			return 0, "", err
		}
		version++
		return response.Header.Revision, check(response.PrevKv.GetVersion(), version-1), nil
	}
	get := func(ctx context.Context) (int64, string, error) {
		response, err := client.Get(ctx, key)
		if err != nil {
			return 0, "", err
		}
		if len(response.Kvs) == 0 {
			return 0, key + " is missing", nil
		}
		return response.Header.Revision, check(response.Kvs[0].Version, version), nil
	}
	renew := func(ctx context.Context) (int64, string, error) {
		_, err := client.KeepAliveOnce(ctx, lease)
		return 0, "", err
	}
	for round, left := 0, roundsAfterStop; left > 0; round++ {
		ok := r.call(true, put) && r.call(false, get)
		if lease != clientv3.NoLease {
			ok = ok && r.call(false, renew)
		}
		if round == 0 {
			started()
		}
		if !ok {
			return
		}
		if r.stopped.Load() {
			left--
		}
	}
}

func start(clients []*clientv3.Client, skipped, number int, lease clientv3.LeaseID) *run {
	r := &run{written: map[int64]bool{}}
	var started sync.WaitGroup
	for member, client := range clients {
		for worker := 0; worker < workersPerMember && member != skipped; worker++ {
			key, renewed := fmt.Sprintf("failover/%d/%d/%d", number, member, worker), clientv3.NoLease
			if worker == 0 {
				renewed = lease
			}
			started.Add(1)
			r.workers.Go(func() { r.work(client, key, renewed, started.Done) })
		}
	}
	started.Wait()
	// The first call may have waited for the client to reconnect to a restarted member.
	r.Lock()
	defer r.Unlock()
	r.slowestWrite = 0
	return r
}

func main() {
	var clients []*clientv3.Client
	for _, endpoint := range os.Args[1:] {
		client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(endpoint, ","), Logger: zap.NewNop()})
		if err != nil {
			log.Fatal(err)
		}
		clients = append(clients, client)
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	lease, err := clients[0].Grant(ctx, 3600)
	cancel()
	if err != nil {
		log.Fatal(err)
	}
	var r *run
	for number, commands := 0, bufio.NewScanner(os.Stdin); commands.Scan(); number++ {
		var skipped int
		if _, err := fmt.Sscanf(commands.Text(), "start %d", &skipped); err == nil {
			for _, client := range clients {
				client.ActiveConnection().ResetConnectBackoff()
			}
			r = start(clients, skipped, number, lease.ID)
			fmt.Println("started")
			continue
		}
		r.stopped.Store(true)
		r.workers.Wait()
		fmt.Printf(`{"calls":%d,"failed":%d,"wrong":%d,"gap_us":%d,"first":%q}`+"\n",
			r.calls, r.failed, r.wrong, r.slowestWrite.Microseconds(), r.first)
	}
}
