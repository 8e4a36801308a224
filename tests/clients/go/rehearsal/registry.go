// A service registry. Each service has its own client with all endpoints, a session, a registered
// key, and a watch on its own prefix.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// Of this many services, one contends for a lock, one campaigns, and one has a password.
	roles      = 20
	contenders = 3
	tenure     = 20 * time.Second

	// The services take turns to send requests. Two of three writes go to a few busy prefixes, so
	// each of 500 others is quiet for five minutes.
	registryInterval = 200 * time.Millisecond
	busyPrefixes     = 10
)

// A title is a lock or a leadership.
type title struct {
	key     string
	acquire func(context.Context) error
	isOwner func() clientv3.Cmp
	release func(context.Context) error
	loss    count
}

// A post is a title, as all its contenders see it together.
type post struct {
	holders      int
	acquisitions int
	leftAt       time.Time
}

func (r *rehearsal) startRegistry(m *meter, services int) {
	m.setClients(services)
	sources := make([]grpcSource, services)
	feeds := make([]*feed, services)

	for number := range services {
		certificate := user
		during := idle
		name := fmt.Sprint(number / roles / contenders)
		switch number % roles {
		case 0:
			during = func(session *concurrency.Session) { m.hold(session, lock(session, name)) }
		case 1:
			during = func(session *concurrency.Session) { m.hold(session, leadership(session, name)) }
		case 2:
			certificate = anonymous
		}

		client := r.connect(certificate, r.endpoints)
		sources[number] = grpcSource{client, fmt.Sprintf("/configuration/%d/", number)}
		feeds[number] = m.follow(sources[number])
		go m.keepRegistered(client, fmt.Sprintf("/services/%d", number), during)
	}

	m.startProbe(writing, registryInterval, func(ctx context.Context, serial int) error {
		target := serial % busyPrefixes
		if serial%3 == 0 {
			target = serial / 3 % services
		}
		return publish(ctx, sources[serial%services].client, sources[target].prefix, feeds[target])
	})
	m.startProbe(reading, registryInterval, func(ctx context.Context, serial int) error {
		_, err := sources[serial%services].list(ctx)
		return err
	})
}

func lock(session *concurrency.Session, name string) title {
	key := "/locks/" + name
	mutex := concurrency.NewMutex(session, key)
	return title{key, mutex.Lock, mutex.IsOwner, mutex.Unlock, lostLocks}
}

func leadership(session *concurrency.Session, name string) title {
	key := "/elections/" + name
	election := concurrency.NewElection(session, key)
	campaign := func(ctx context.Context) error { return election.Campaign(ctx, "candidate") }
	isOwner := func() clientv3.Cmp {
		return clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	}
	// Resign forgets the key even if it fails, so it cannot be repeated.
	resign := func(ctx context.Context) error {
		_, err := session.Client().Delete(ctx, election.Key())
		return err
	}
	return title{key, campaign, isOwner, resign, lostLeaderships}
}

// hold waits for a title, keeps it for a while, and checks that it still has it.
func (m *meter) hold(session *concurrency.Session, t title) {
	if err := t.acquire(session.Ctx()); err != nil {
		if !errors.Is(err, context.Canceled) {
			m.fail(err)
			time.Sleep(retryPause)
		}
		return
	}
	isLatest, leave := m.enter(t.key)
	defer leave()

	select {
	case <-session.Ctx().Done():
		m.add(t.loss, 1)
		return
	case <-time.After(tenure):
	}

	m.insist(requestTimeout, func(ctx context.Context) error {
		// Without an operation, the transaction would be serializable.
		response, err := session.Client().Txn(ctx).If(t.isOwner()).Then(clientv3.OpGet("/locks")).Commit()
		if err == nil && !(response.Succeeded && isLatest()) {
			m.add(t.loss, 1)
		}
		return err
	})
	m.insist(requestTimeout, t.release)
}

// enter records a holder of a title. isLatest returns whether nobody has acquired it since.
func (m *meter) enter(key string) (isLatest func() bool, leave func()) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.posts[key] == nil {
		m.posts[key] = &post{}
	}
	p := m.posts[key]
	p.holders++
	p.acquisitions++
	own := p.acquisitions

	isLatest = func() bool {
		m.mutex.Lock()
		defer m.mutex.Unlock()
		return p.acquisitions == own
	}
	leave = func() {
		m.mutex.Lock()
		defer m.mutex.Unlock()
		p.holders--
		p.leftAt = time.Now()
	}
	return isLatest, leave
}
