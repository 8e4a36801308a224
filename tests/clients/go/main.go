// What programs do with clientv3, etcd's own client: with users, over TLS.
//
// tests/black_box/applications/clients.rs gives the arguments. Every operation is checked; the last line says that
// all of it was done.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func check(holds bool, found ...any) {
	if !holds {
		log.Panic(found...)
	}
}

func connect(port, authority, user string) *clientv3.Client {
	tls := must(transport.TLSInfo{TrustedCAFile: authority}.ClientConfig())
	return must(clientv3.New(clientv3.Config{
		Endpoints: []string{"https://127.0.0.1:" + port}, TLS: tls,
		DialTimeout: 20 * time.Second, Username: user, Password: "secret",
	}))
}

func keys(ctx context.Context, client *clientv3.Client) {
	must(client.Put(ctx, "app/name", "first"))
	for number := range 300 {
		must(client.Put(ctx, fmt.Sprintf("app/many/%03d", number), strings.Repeat("v", 10_000)))
	}
	last := must(client.Get(ctx, "app/many/", clientv3.WithPrefix(), clientv3.WithLimit(1),
		clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend)))
	check(last.Count == 300 && last.More && string(last.Kvs[0].Key) == "app/many/299", last)
	gone := must(client.Delete(ctx, "app/many/", clientv3.WithPrefix()))
	check(gone.Deleted == 300, gone)

	isFirst := clientv3.Compare(clientv3.Value("app/name"), "=", "first")
	txn := must(client.Txn(ctx).If(isFirst).Then(clientv3.OpPut("app/name", "second"),
		clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpGet("app/name")}, nil)).Commit())
	check(txn.Succeeded && len(txn.Responses) == 2, txn)
}

func watch(ctx context.Context, client *clientv3.Client) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events := client.Watch(ctx, "app/watched/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	check((<-events).Created)
	for _, length := range []int{1, 100_000, 1_000_000} {
		must(client.Put(ctx, "app/watched/a", strings.Repeat("v", length)))
		response := <-events
		check(response.Err() == nil && len(response.Events[0].Kv.Value) == length, response.Err())
	}
	must(client.Delete(ctx, "app/watched/a"))
	event := (<-events).Events[0]
	check(event.Type == clientv3.EventTypeDelete && len(event.PrevKv.Value) == 1_000_000)
	check(client.RequestProgress(ctx) == nil)
	progress := <-events
	check(progress.IsProgressNotify())
}

func lease(ctx context.Context, client *clientv3.Client) {
	lease := must(client.Grant(ctx, 60))
	must(client.Put(ctx, "app/leased", "", clientv3.WithLease(lease.ID)))
	check((<-must(client.KeepAlive(ctx, lease.ID))).TTL == 60)
	left := must(client.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()))
	check(len(left.Keys) == 1, left)
	must(client.Revoke(ctx, lease.ID))
	check(must(client.Get(ctx, "app/leased")).Count == 0)
}

func recipes(ctx context.Context, client *clientv3.Client) {
	one, two := must(concurrency.NewSession(client)), must(concurrency.NewSession(client))
	lock, other := concurrency.NewMutex(one, "app/lock"), concurrency.NewMutex(two, "app/lock")
	check(lock.Lock(ctx) == nil)
	check(errors.Is(other.TryLock(ctx), concurrency.ErrLocked))
	time.AfterFunc(100*time.Millisecond, func() { check(lock.Unlock(ctx) == nil) })
	check(other.Lock(ctx) == nil && other.Unlock(ctx) == nil)

	election := concurrency.NewElection(one, "app/election")
	check(election.Campaign(ctx, "me") == nil)
	check(string(must(election.Leader(ctx)).Kvs[0].Value) == "me")
	check(election.Resign(ctx) == nil)
	must(concurrency.NewSTM(client, func(stm concurrency.STM) error {
		stm.Put("app/stm", stm.Get("app/name")+"!")
		return nil
	}))
	check(one.Close() == nil && two.Close() == nil)

	services := must(endpoints.NewManager(client, "app/services"))
	check(services.AddEndpoint(ctx, "app/services/a", endpoints.Endpoint{Addr: "a:1"}) == nil)
	check(must(services.List(ctx))["app/services/a"].Addr == "a:1")
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	root := connect(os.Args[1], os.Args[3], "root")
	must(root.RoleAdd(ctx, "go"))
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(root.RoleGrantPermission(ctx, "go", "app/", clientv3.GetPrefixRangeEnd("app/"), readWrite))
	must(root.UserAdd(ctx, "go", "secret"))
	must(root.UserGrantRole(ctx, "go", "go"))
	client := connect(os.Args[1], os.Args[3], "go")
	keys(ctx, client)
	watch(ctx, client)
	lease(ctx, client)
	recipes(ctx, client)
	_, err := client.Put(ctx, "private", "x")
	check(errors.Is(err, rpctypes.ErrPermissionDenied), err)
	_, err = client.UserList(ctx)
	check(errors.Is(err, rpctypes.ErrPermissionDenied), err)
	must(root.Compact(ctx, must(root.Get(ctx, "app/name")).Header.Revision))
	_, err = client.Get(ctx, "app/name", clientv3.WithRev(1))
	check(errors.Is(err, rpctypes.ErrCompacted), err)
	// The root's changes count at once, and a token that they end is renewed.
	must(root.RoleRevokePermission(ctx, "go", "app/", clientv3.GetPrefixRangeEnd("app/")))
	_, err = client.Get(ctx, "app/name")
	check(errors.Is(err, rpctypes.ErrPermissionDenied), err)
	check(client.Close() == nil && root.Close() == nil)
	fmt.Println("clientv3: all done")
}
