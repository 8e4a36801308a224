// Keeps a clientv3 client connected through a network fault.
//
// The arguments are the client's endpoints. Its watches and its renewals start on the first one.
// The test sends one command per line, each of which gets "ok" or an error in response:
//
//	requests  sends puts, reads and lease grants, several of each to every endpoint
//	busy      waits for the next event under busy/, and responds with its key instead of "ok"
//	quiet     does the same under quiet/
//	renewal   waits for a renewal that arrives after the command
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	rounds = 8
	// A member gives up on a request after 7 s, which must not be what moves it.
	requestTimeout = 6 * time.Second
	eventTimeout   = 30 * time.Second
	leaseSeconds   = 21
)

func requests(client *clientv3.Client) error {
	calls := []func(context.Context) error{
		func(ctx context.Context) error { _, err := client.Put(ctx, "key", "value"); return err },
		func(ctx context.Context) error { _, err := client.Get(ctx, "key"); return err },
		func(ctx context.Context) error { _, err := client.Grant(ctx, 600); return err },
	}
	for _, call := range calls {
		for range rounds {
			ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
			err := call(ctx)
			cancel()
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func nextKey(watch clientv3.WatchChan) string {
	for timeout := time.After(eventTimeout); ; {
		select {
		case response, isOpen := <-watch:
			if !isOpen || response.Err() != nil {
				return fmt.Sprint("closed: ", response.Err())
			}
			if len(response.Events) > 0 {
				return string(response.Events[0].Kv.Key)
			}
		case <-timeout:
			return "silent"
		}
	}
}

// renewal returns at the latest when the lease expires.
func renewal(renewals <-chan *clientv3.LeaseKeepAliveResponse) error {
	for range len(renewals) {
		<-renewals
	}
	if <-renewals == nil {
		return errors.New("the lease has expired")
	}
	return nil
}

func outcome(err error) string {
	if err != nil {
		return err.Error()
	}
	return "ok"
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:2], Logger: zap.NewNop()}))
	busy := client.Watch(ctx, "busy/", clientv3.WithPrefix())
	quiet := client.Watch(ctx, "quiet/", clientv3.WithPrefix())
	renewals := must(client.KeepAlive(ctx, must(client.Grant(ctx, leaseSeconds)).ID))
	<-renewals
	client.SetEndpoints(os.Args[1:]...)

	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		switch commands.Text() {
		case "requests":
			fmt.Println(outcome(requests(client)))
		case "busy":
			fmt.Println(nextKey(busy))
		case "quiet":
			fmt.Println(nextKey(quiet))
		case "renewal":
			fmt.Println(outcome(renewal(renewals)))
		}
	}
}
