// Writes unique keys with clientv3 and short deadlines, then checks that none was written twice.
//
// Each argument is the comma-separated endpoint list of one client. tests/black_box/cluster/at_most_once.rs
// injects the faults, and sends one command per line, each of which gets one line in response:
//
//	burst   writes from many goroutines, with deadlines that often expire
//	settle  waits until every client can write
//	check   reads all keys and prints the counts
//	start   begins one patient writer per client
//	stop    stops them, and prints their counts and the first error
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
	writersPerClient = 12
	writesPerWriter  = 12
	attemptsMax      = 60
)

// A value larger than an HTTP/2 frame takes the server's slow path.
var large = strings.Repeat("v", 17_000)

type history struct {
	sync.Mutex
	acknowledged []bool // by key number
}

// write makes exactly one call for a new key, so a second version can only come from a retry.
func (h *history) write(client *clientv3.Client, timeout time.Duration) bool {
	h.Lock()
	number := len(h.acknowledged)
	h.acknowledged = append(h.acknowledged, false)
	h.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var err error
	switch key := keyOf(number); number % 8 {
	case 0:
		_, err = client.Put(ctx, key, large)
	case 1, 2:
		_, err = client.Txn(ctx).Then(clientv3.OpPut(key, "v")).Commit()
	default:
		_, err = client.Put(ctx, key, "v")
	}
	h.Lock()
	defer h.Unlock()
	h.acknowledged[number] = err == nil
	return err == nil
}

func keyOf(number int) string { return fmt.Sprintf("once/%d", number) }

func (h *history) burst(clients []*clientv3.Client) {
	var writers sync.WaitGroup
	for _, client := range clients {
		for writer := range writersPerClient {
			writers.Go(func() {
				for write := range writesPerWriter {
					// Fractions of a millisecond expose rounding.
					micros := 5_990 + 3_000*writer - 70*write
					h.write(client, time.Duration(micros)*time.Microsecond)
				}
			})
		}
	}
	writers.Wait()
}

func (h *history) settle(clients []*clientv3.Client) {
	for _, client := range clients {
		for attempt := 1; !h.write(client, time.Second); attempt++ {
			if attempt == attemptsMax {
				log.Fatal("no write succeeds at ", client.Endpoints())
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func (h *history) check(client *clientv3.Client) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	response, err := client.Get(ctx, "once/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		log.Fatal(err)
	}
	versions := map[string]int64{}
	for _, pair := range response.Kvs {
		versions[string(pair.Key)] = pair.Version
	}
	var twice, lost, unacknowledged int
	for number, acknowledged := range h.acknowledged {
		switch version := versions[keyOf(number)]; {
		case version > 1:
			twice++
		case version == 0 && acknowledged:
			lost++
		case version == 1 && !acknowledged:
			unacknowledged++
		}
	}
	return fmt.Sprintf(`{"writes":%d,"twice":%d,"lost":%d,"applied_after_error":%d}`,
		len(h.acknowledged), twice, lost, unacknowledged)
}

// steady writes without a pause, with deadlines that no healthy cluster misses.
type steady struct {
	sync.Mutex
	writers        sync.WaitGroup
	stopped        atomic.Bool
	writes, failed int
	first          string
}

func (s *steady) start(clients []*clientv3.Client) {
	for number, client := range clients {
		s.writers.Go(func() {
			for version := int64(0); !s.stopped.Load(); version++ {
				ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
				response, err := client.Put(ctx, fmt.Sprint("steady/", number), "v", clientv3.WithPrevKV())
				cancel()
				s.Lock()
				s.writes++
				if err == nil && s.failed == 0 && response.PrevKv.GetVersion() != version {
					err = fmt.Errorf("write %d follows version %d", version, response.PrevKv.GetVersion())
				}
				if err != nil {
					s.failed++
					s.first = cmp.Or(s.first, err.Error())
				}
				s.Unlock()
			}
		})
	}
}

func (s *steady) stop() string {
	s.stopped.Store(true)
	s.writers.Wait()
	return fmt.Sprintf(`{"writes":%d,"failed":%d,"first":%q}`, s.writes, s.failed, s.first)
}

func main() {
	var clients []*clientv3.Client
	for _, endpoints := range os.Args[1:] {
		config := clientv3.Config{Endpoints: strings.Split(endpoints, ","), Logger: zap.NewNop()}
		client, err := clientv3.New(config)
		if err != nil {
			log.Fatal(err)
		}
		clients = append(clients, client)
	}
	var h history
	var s steady
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		response := "done"
		switch commands.Text() {
		case "burst":
			h.burst(clients)
		case "settle":
			h.settle(clients)
		case "check":
			response = h.check(clients[0])
		case "start":
			s.start(clients)
		case "stop":
			response = s.stop()
		default:
			log.Fatal("unknown command ", commands.Text())
		}
		fmt.Println(response)
	}
}
