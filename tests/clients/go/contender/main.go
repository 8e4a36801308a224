// Holds a lock until it is killed.
//
// The arguments are the lock's name and the endpoints. The renewals start on the first endpoint.
package main

import (
	"context"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	name, endpoints := os.Args[1], os.Args[2:]
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints[:1], DialTimeout: 20 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	session, err := concurrency.NewSession(client, concurrency.WithTTL(15))
	if err != nil {
		log.Fatal(err)
	}
	if err := concurrency.NewMutex(session, name).Lock(context.Background()); err != nil {
		log.Fatal(err)
	}

	client.SetEndpoints(endpoints...)
	<-session.Done()
	log.Fatal("the session has expired")
}
