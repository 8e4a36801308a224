// Clients that use clientv3 with its default settings.

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	sessionTTL = 15
	// A balancer has as many clients of each kind as it has members.
	balancedClients  = 3
	balancedInterval = 400 * time.Millisecond
)

// connect returns a client that presents a certificate. The anonymous one logs in with a password.
func (r *rehearsal) connect(certificate string, endpoints []string, options ...grpc.DialOption) *clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints, TLS: r.tls(certificate), DialOptions: options, Logger: zap.NewNop()}
	if certificate == anonymous {
		config.Username = user
		config.Password = user
		config.DialTimeout = time.Minute
	}
	return must(clientv3.New(config))
}

type grpcSource struct {
	client *clientv3.Client
	prefix string
}

func (s grpcSource) list(ctx context.Context) (int64, error) {
	response, err := s.client.Get(ctx, s.prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

func (s grpcSource) watch(after int64, deliver func(int64)) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()

	for response := range s.client.Watch(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithRev(after+1)) {
		if errors.Is(response.Err(), rpctypes.ErrCompacted) {
			return errCompacted
		}
		if response.Err() != nil {
			return response.Err()
		}
		for _, event := range response.Events {
			deliver(event.Kv.ModRevision)
		}
	}
	return errors.New("the channel was closed")
}

// publish writes to the prefix that a feed follows.
func publish(ctx context.Context, client *clientv3.Client, prefix string, f *feed) error {
	response, err := client.Put(ctx, prefix+"value", "changed")
	if err == nil {
		f.expect(response.Header.Revision)
	}
	return err
}

// keepRegistered keeps a key alive with a session, and replaces a session that is lost. It calls
// during with each session, until that has ended.
func (m *meter) keepRegistered(client *clientv3.Client, key string, during func(*concurrency.Session)) {
	for {
		var lease clientv3.LeaseID
		m.insist(requestTimeout, func(ctx context.Context) error {
			granted, err := client.Grant(ctx, sessionTTL)
			if err != nil {
				return err
			}
			lease = granted.ID
			_, err = client.Put(ctx, key, "address", clientv3.WithLease(lease))
			return err
		})

		session := must(concurrency.NewSession(client, concurrency.WithLease(lease)))
		for session.Ctx().Err() == nil {
			during(session)
		}
		m.add(lostSessions, 1)
	}
}

func idle(session *concurrency.Session) {
	<-session.Ctx().Done()
}

func (r *rehearsal) startGRPCClients(m *meter, endpoint string) {
	m.setClients(balancedClients)
	dial := grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		return r.balanced.dial(ctx, "tcp", address)
	})

	for number := range balancedClients {
		s := grpcSource{r.connect(anonymous, []string{endpoint}, dial), fmt.Sprintf("/%s/%d/", m.name, number)}
		f := m.follow(s)
		go m.keepRegistered(s.client, fmt.Sprintf("/services/%s/%d", m.name, number), idle)

		m.startProbe(writing, balancedInterval, func(ctx context.Context, _ int) error {
			return publish(ctx, s.client, s.prefix, f)
		})
		m.startProbe(reading, balancedInterval, func(ctx context.Context, _ int) error {
			_, err := s.list(ctx)
			return err
		})
	}
}
