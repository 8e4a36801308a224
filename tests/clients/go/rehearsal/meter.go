// Counts what an application sees. docs/internals/testing.md defines each figure.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// The default timeout of etcdctl.
	requestTimeout = 5 * time.Second
	retryPause     = 500 * time.Millisecond
	// An application works again once nothing has failed, or has been waited for, this long.
	calmTime = 2 * time.Second
	// A watch has missed an event that it still lacks at a report, this long after the write.
	blindTime = 30 * time.Second
	// The number of distinct errors that a tally keeps.
	errorsMax = 6
)

type operation int

const (
	writing operation = iota
	reading
	watching
)

// The names of the counts are those of tests/black_box/accidents/rehearsal/tally.rs.
type count string

const (
	failedRequests  count = "FailedRequests"
	lostSessions    count = "LostSessions"
	lostLocks       count = "LostLocks"
	lostLeaderships count = "LostLeaderships"
	missedEvents    count = "MissedEvents"
	missedGoals     count = "MissedGoals"
	relists         count = "Relists"
)

type tally struct {
	Clients int
	Counts  map[count]int
	// Indexed by operation.
	Gaps     [3]time.Duration
	WriteP99 time.Duration
	Errors   map[string]int
}

type meter struct {
	name string
	// Runs before each report, to add counts that a server keeps.
	collect func()

	// Also guards the probes, the feeds and the posts.
	mutex     sync.Mutex
	tally     tally
	latencies []time.Duration
	probes    []*probe
	feeds     []*feed
	posts     map[string]*post
	troubleAt time.Time
}

func newMeter(name string) *meter {
	m := &meter{name: name, collect: func() {}, posts: map[string]*post{}}
	m.report()
	return m
}

func (m *meter) setClients(clients int) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.tally.Clients = clients
}

func (m *meter) add(what count, amount int) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.tally.Counts[what] += amount
}

// note keeps an error that explains the counts.
func (m *meter) note(err error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.troubleAt = time.Now()
	words := strings.Fields(err.Error())
	text := fmt.Sprintf("%.150s", strings.Join(words[max(0, len(words)-14):], " "))
	if len(m.tally.Errors) < errorsMax || m.tally.Errors[text] > 0 {
		m.tally.Errors[text]++
	}
}

func (m *meter) fail(err error) {
	m.add(failedRequests, 1)
	m.note(err)
}

// insist repeats a request until it succeeds. The program's exit bounds this and every other loop.
func (m *meter) insist(timeout time.Duration, request func(context.Context) error) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		err := request(ctx)
		cancel()
		if err == nil {
			return
		}
		m.fail(err)
		time.Sleep(retryPause)
	}
}

// waited records a gap that lasts until now. The caller holds the mutex.
func (m *meter) waited(what operation, since time.Time) {
	m.tally.Gaps[what] = max(m.tally.Gaps[what], time.Since(since))
}

func (m *meter) isSettled() bool {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	isOld := func(since time.Time) bool { return !since.IsZero() && time.Since(since) > calmTime }
	isStuck := slices.ContainsFunc(m.probes, func(p *probe) bool { return isOld(p.waitingSince) })
	isBlind := slices.ContainsFunc(m.feeds, func(f *feed) bool { return isOld(f.waitingSince()) })
	for _, p := range m.posts {
		isStuck = isStuck || (p.holders == 0 && isOld(p.leftAt))
	}
	return time.Since(m.troubleAt) > calmTime && !isStuck && !isBlind
}

func (m *meter) report() tally {
	m.collect()
	m.mutex.Lock()
	defer m.mutex.Unlock()

	for _, p := range m.probes {
		if !p.waitingSince.IsZero() {
			m.waited(p.operation, p.waitingSince)
			p.waitingSince = time.Now()
		}
	}
	for _, f := range m.feeds {
		f.countMissed()
	}
	if slices.Sort(m.latencies); len(m.latencies) > 0 {
		m.tally.WriteP99 = m.latencies[(len(m.latencies)-1)*99/100]
	}

	finished := m.tally
	m.tally = tally{Clients: finished.Clients, Counts: map[count]int{}, Errors: map[string]int{}}
	m.latencies = nil
	return finished
}

// A probe sends requests on a fixed schedule, so the number of failures does not depend on how
// quickly each one fails.
type probe struct {
	operation operation
	// The start of the first request since the last success.
	waitingSince time.Time
}

func (m *meter) startProbe(what operation, interval time.Duration, request func(ctx context.Context, serial int) error) {
	p := &probe{operation: what}
	m.mutex.Lock()
	m.probes = append(m.probes, p)
	m.mutex.Unlock()

	go func() {
		time.Sleep(rand.N(interval))
		serial := 0
		for range time.Tick(interval) {
			go m.measure(p, serial, request)
			serial++
		}
	}()
}

func (m *meter) measure(p *probe, serial int, request func(context.Context, int) error) {
	started := time.Now()
	m.mutex.Lock()
	if p.waitingSince.IsZero() {
		p.waitingSince = started
	}
	m.mutex.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	err := request(ctx, serial)
	if err != nil {
		m.fail(err)
	}

	m.mutex.Lock()
	defer m.mutex.Unlock()
	if p.operation == writing {
		m.latencies = append(m.latencies, time.Since(started))
	}
	if err != nil {
		return
	}
	m.waited(p.operation, started)
	if !p.waitingSince.IsZero() {
		m.waited(p.operation, p.waitingSince)
		p.waitingSince = time.Time{}
	}
}
