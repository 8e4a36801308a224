// Runs the clients of the rehearsal, and counts what they see.
//
// The arguments are the directory of the certificates, and the endpoint of each member.
// tests/black_box/accidents/rehearsal sends one command per line, and each has one line as its response.
//
// These commands start an application, which runs until the program exits:
//
//	registry NAME N       N services with sessions, watches, locks and elections
//	grpc NAME URL         clientv3 clients of one endpoint
//	json NAME URL         clients of the JSON gateway at one endpoint
//	kubernetes NAME URL   a client and an informer of an API server
//	postgres NAME HOSTS   a client of the primary among the PostgreSQL servers
//	churn NAME N          a writer that keeps the store busy, after N changes at once
//
// These start a job:
//
//	import NAME MB        adds to the store
//	delete NAME           deletes the import, and compacts
//	snapshot NAME N FILE  saves a snapshot of member N
//	pad NAME MB           adds to the log, but not to the store
//
// These control and observe:
//
//	spread                reconnects the clients of the balancers
//	jobs                  the number of running jobs
//	unsettled             the applications that do not work yet
//	report                each application's tally since the last report, in JSON
package main

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// The certificates, and the user whose password is its name. The last certificate names no user.
const (
	root      = "root"
	user      = "application"
	anonymous = "anonymous"
)

type rehearsal struct {
	certificates string
	endpoints    []string
	meters       map[string]*meter
	jobs         atomic.Int64
	balanced     dialer
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func (r *rehearsal) tls(name string) *tls.Config {
	path := func(file string) string { return filepath.Join(r.certificates, file) }
	files := transport.TLSInfo{CertFile: path(name + ".pem"), KeyFile: path(name + ".key"), TrustedCAFile: path("ca.pem")}
	return must(files.ClientConfig())
}

func (r *rehearsal) start(command string, m *meter, arguments []string) {
	number := func() int { return must(strconv.Atoi(arguments[0])) }
	job := func(work func()) {
		r.jobs.Add(1)
		go func() {
			defer r.jobs.Add(-1)
			work()
		}()
	}

	switch command {
	case "registry":
		r.startRegistry(m, number())
	case "grpc":
		r.startGRPCClients(m, arguments[0])
	case "json":
		r.startJSONClients(m, arguments[0])
	case "kubernetes":
		r.startKubernetesClient(m, arguments[0])
	case "postgres":
		startPostgresClient(m, arguments[0])
	case "churn":
		r.startChurn(m, number())
	case "import":
		job(func() { r.load(m, number(), true) })
	case "pad":
		job(func() { r.load(m, number(), false) })
	case "delete":
		job(func() { r.deleteImport(m) })
	case "snapshot":
		job(func() { r.saveSnapshot(m, r.endpoints[number()], arguments[1]) })
	default:
		log.Fatalf("unknown command %q", command)
	}
}

func (r *rehearsal) run(words []string) any {
	switch words[0] {
	case "spread":
		r.balanced.spread()
		return nil
	case "jobs":
		return r.jobs.Load()
	case "unsettled":
		names := []string{}
		for name, m := range r.meters {
			if !m.isSettled() {
				names = append(names, name)
			}
		}
		return names
	case "report":
		tallies := map[string]tally{}
		for name, m := range r.meters {
			tallies[name] = m.report()
		}
		return tallies
	}

	name := words[1]
	if r.meters[name] == nil {
		r.meters[name] = newMeter(name)
	}
	r.start(words[0], r.meters[name], words[2:])
	return nil
}

func main() {
	r := rehearsal{certificates: os.Args[1], endpoints: os.Args[2:], meters: map[string]*meter{}}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		response := r.run(strings.Fields(input.Text()))
		fmt.Printf("%s\n", must(json.Marshal(response)))
	}
}
