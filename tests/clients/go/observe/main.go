// Reports what a user of clientv3 sees of a cluster, through each member and with all endpoints.
//
// Each argument is one member's endpoint. tests/black_box/accidents/parity sends one command per line. The
// response is one line that lists the failures, separated by tabs, each as "Check@target: reason".
//
//	check     runs every check once
//	busy      starts a writer that runs until the program exits
//	contend   takes locks through every member all the time, until the next mark or rollback
//	mark      calls the writes so far old, and forgets those that a check has reported as lost
//	rollback  forgets the writes since the mark, because the operator has discarded them
//	log N     appends N MiB to the log but not to the store, and then makes small writes
//	store N   adds N MiB to the store
//	share N   renews a lease while member N sends a large response over the same slow connection
package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"maps"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/metadata"
)

const (
	callTimeout  = 3 * time.Second
	writerPause  = 200 * time.Millisecond
	contendPause = 500 * time.Millisecond
	leaseTTL     = 10
	// The size of one request of a bulk load, and the number of failures that end the load.
	chunkBytes      = 1 << 18
	chunksPerMiB    = 4
	bulkFailuresMax = 5
	smallWrites     = 100
	// The response on the slow link is far larger than the kernel's buffers.
	largeMiB           = 16
	slowBytesPerSecond = 4 << 20
)

type operation func(context.Context, *clientv3.Client) error

type observer struct {
	endpoints []string
	members   []*clientv3.Client
	// One client with all endpoints for each operation, so that its calls visit the members in turn.
	balanced map[string]*clientv3.Client
	serial   atomic.Int64

	mutex sync.Mutex
	// The check that each acknowledged key belongs to: OldWrites or NewWrites.
	acknowledged map[string]string
	lost         map[string]bool
	rollbacks    int
	marks        int
	failures     []string
}

func connect(endpoints []string, options ...grpc.DialOption) *clientv3.Client {
	// The default backoff would make the result depend on how long a member was down.
	retry := backoff.Config{BaseDelay: 300 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}
	parameters := grpc.ConnectParams{Backoff: retry, MinConnectTimeout: callTimeout}
	options = append(options, grpc.WithConnectParams(parameters))
	config := clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: options}
	client, err := clientv3.New(config)
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func call(client *clientv3.Client, run operation) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return run(ctx, client)
}

func (o *observer) report(check, target string, err error) {
	if err == nil {
		return
	}
	o.mutex.Lock()
	defer o.mutex.Unlock()
	reason := strings.Join(strings.Fields(err.Error()), " ")
	o.failures = append(o.failures, fmt.Sprintf("%s@%s: %.160s", check, target, reason))
}

func (o *observer) newKey(prefix string) string {
	return fmt.Sprintf("%s/%d", prefix, o.serial.Add(1))
}

func (o *observer) check() {
	var group sync.WaitGroup
	start := func(check, target string, client *clientv3.Client, run operation) {
		group.Go(func() { o.report(check, target, call(client, run)) })
	}
	services := map[string]operation{"Write": o.write, "Read": read, "Watch": o.watch, "Session": session}
	lock := o.newKey("lock")
	var holders atomic.Int64

	for position, member := range o.members {
		name := fmt.Sprintf("m%d", position+1)
		for check, run := range services {
			start(check, name, member, run)
			if o.balanced[check] == nil {
				o.balanced[check] = connect(o.endpoints)
			}
			start(check, "all", o.balanced[check], run)
		}
		start("LocalRead", name, member, localRead)
		for _, check := range []string{"Health", "Livez", "Readyz"} {
			url := o.endpoints[position] + "/" + strings.ToLower(check)
			group.Go(func() { o.report(check, name, probe(url)) })
		}
		group.Go(func() { o.findLostWrites(member, name) })
		group.Go(func() {
			if call(member, acquire(lock)) == nil {
				holders.Add(1)
			}
		})
	}
	group.Wait()

	if holders.Load() > 1 {
		o.report("Lock", "all", fmt.Errorf("%d holders", holders.Load()))
	}
}

// contend reports a lock with two holders: a new one, which two sides grant at the same time, or
// one that a side has granted before it went away.
func (o *observer) contend() {
	epoch := func() [2]int {
		o.mutex.Lock()
		defer o.mutex.Unlock()
		return [2]int{o.marks, o.rollbacks}
	}
	started := epoch()
	var lasting atomic.Int64
	lastingLock := o.newKey("lock")

	go func() {
		for range time.Tick(contendPause) {
			if epoch() != started {
				return
			}
			var fresh atomic.Int64
			for lock, holders := range map[string]*atomic.Int64{lastingLock: &lasting, o.newKey("lock"): &fresh} {
				for _, member := range o.members {
					go func() {
						if call(member, acquire(lock)) == nil && holders.Add(1) > 1 && epoch() == started {
							o.report("Lock", "all", errors.New("a second holder between checks"))
						}
					}()
				}
			}
		}
	}()
}

func (o *observer) write(ctx context.Context, client *clientv3.Client) error {
	key := o.newKey("acknowledged")
	o.mutex.Lock()
	rollbacks := o.rollbacks
	o.mutex.Unlock()

	_, err := client.Put(ctx, key, "")

	o.mutex.Lock()
	defer o.mutex.Unlock()
	if err == nil && rollbacks == o.rollbacks {
		o.acknowledged[key] = "NewWrites"
	}
	return err
}

func read(ctx context.Context, client *clientv3.Client) error {
	_, err := client.Get(ctx, "key")
	return err
}

func localRead(ctx context.Context, client *clientv3.Client) error {
	_, err := client.Get(ctx, "key", clientv3.WithSerializable())
	return err
}

// watch expects an event for a write through any member.
func (o *observer) watch(ctx context.Context, client *clientv3.Client) error {
	key := o.newKey("watched")
	// Watchers with different metadata get their own streams.
	own := metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), "key", key)
	for response := range client.Watch(own, key, clientv3.WithCreatedNotify()) {
		if response.Err() != nil || len(response.Events) > 0 {
			return response.Err()
		}
		for _, member := range o.members {
			go member.Put(ctx, key, "")
		}
	}
	return errors.New("no event")
}

func session(ctx context.Context, client *clientv3.Client) error {
	lease, err := client.Grant(ctx, leaseTTL)
	if err == nil {
		_, err = client.KeepAliveOnce(ctx, lease.ID)
	}
	return err
}

func acquire(lock string) operation {
	return func(ctx context.Context, client *clientv3.Client) error {
		isFree := clientv3.Compare(clientv3.CreateRevision(lock), "=", 0)
		response, err := client.Txn(ctx).If(isFree).Then(clientv3.OpPut(lock, "")).Commit()
		if err == nil && !response.Succeeded {
			return errors.New("the lock is held")
		}
		return err
	}
}

func probe(url string) error {
	response, err := (&http.Client{Timeout: callTimeout}).Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}

// findLostWrites reports the acknowledged writes that a linearizable read does not return. A read
// that fails is the subject of another check.
func (o *observer) findLostWrites(member *clientv3.Client, name string) {
	o.mutex.Lock()
	missing := maps.Clone(o.acknowledged)
	o.mutex.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	response, err := member.Get(ctx, "acknowledged/", clientv3.WithPrefix())
	if err != nil {
		return
	}
	for _, found := range response.Kvs {
		delete(missing, string(found.Key))
	}

	counts := map[string]int{}
	o.mutex.Lock()
	for key, check := range missing {
		o.lost[key] = true
		counts[check]++
	}
	o.mutex.Unlock()
	for check, count := range counts {
		o.report(check, name, fmt.Errorf("%d lost", count))
	}
}

func (o *observer) mark() {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.marks++
	maps.DeleteFunc(o.acknowledged, func(key, _ string) bool { return o.lost[key] })
	for key := range o.acknowledged {
		o.acknowledged[key] = "OldWrites"
	}
}

func (o *observer) rollback() {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.rollbacks++
	maps.DeleteFunc(o.acknowledged, func(_, check string) bool { return check == "NewWrites" })
}

// load sends mib MiB in transactions. They reach the log even if their comparison fails.
func (o *observer) load(mib int, isStored bool) {
	chunk := make([]byte, chunkBytes)
	comparison := clientv3.Compare(clientv3.Version("absent"), ">", 0)
	if isStored {
		comparison = clientv3.Compare(clientv3.Version("absent"), "=", 0)
	}
	send := func(ctx context.Context, client *clientv3.Client) error {
		rand.Read(chunk)
		put := clientv3.OpPut(o.newKey("large"), string(chunk))
		_, err := client.Txn(ctx).If(comparison).Then(put).Commit()
		return err
	}

	for sent, failures := 0, 0; sent < mib*chunksPerMiB && failures < bulkFailuresMax; {
		if call(o.members[failures%len(o.members)], send) == nil {
			sent++
		} else {
			failures++
		}
	}
}

type slowConnection struct {
	net.Conn
	received *atomic.Int64
}

func (c slowConnection) Read(buffer []byte) (int, error) {
	count, err := c.Conn.Read(buffer)
	c.received.Add(int64(count))
	time.Sleep(time.Duration(count) * time.Second / slowBytesPerSecond)
	return count, err
}

// share fails if a renewal waits behind most of a large response. It counts bytes, not time.
func (o *observer) share(endpoint string) error {
	o.load(largeMiB, true)
	var received atomic.Int64
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return slowConnection{connection, &received}, connection.(*net.TCPConn).SetReadBuffer(chunkBytes)
	}
	// Flow control would make the server pause, and hide whether it takes turns by itself.
	const window = 2 * largeMiB << 20
	client := connect([]string{endpoint}, grpc.WithContextDialer(dial),
		grpc.WithInitialWindowSize(window), grpc.WithInitialConnWindowSize(window))
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 10*callTimeout)
	defer cancel()

	lease, err := client.Grant(ctx, leaseTTL*10)
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() {
		_, err := client.Get(ctx, "large/", clientv3.WithPrefix())
		ended <- err
	}()
	for received.Load() < 1<<20 && len(ended) == 0 {
		time.Sleep(10 * time.Millisecond)
	}

	_, err = client.KeepAliveOnce(ctx, lease.ID)
	if waited := received.Load() >> 20; waited > largeMiB/2 {
		return fmt.Errorf("the renewal waited for %d of %d MiB", waited, largeMiB)
	}
	return cmp.Or(err, <-ended)
}

func (o *observer) run(command string, number int) {
	switch command {
	case "check":
		o.check()
	case "busy":
		writer := connect(o.endpoints)
		go func() {
			for range time.Tick(writerPause) {
				call(writer, o.write)
			}
		}()
	case "contend":
		o.contend()
	case "mark":
		o.mark()
	case "rollback":
		o.rollback()
	case "log":
		o.load(number, false)
		for range smallWrites {
			if call(o.members[0], o.write) != nil {
				break
			}
		}
	case "store":
		o.load(number, true)
	case "share":
		o.report("Goal", "all", o.share(o.endpoints[number]))
	default:
		log.Fatalf("unknown command %q", command)
	}
}

func main() {
	o := observer{
		endpoints:    os.Args[1:],
		balanced:     map[string]*clientv3.Client{},
		acknowledged: map[string]string{},
		lost:         map[string]bool{},
	}
	for _, endpoint := range o.endpoints {
		o.members = append(o.members, connect([]string{endpoint}))
	}

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var command string
		var number int
		fmt.Sscan(input.Text(), &command, &number)
		o.run(command, number)

		o.mutex.Lock()
		fmt.Println(strings.Join(o.failures, "\t"))
		o.failures = nil
		o.mutex.Unlock()
	}
}
