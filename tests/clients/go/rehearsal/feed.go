// Matches acknowledged writes with the events of a watch.

package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A source returns this error if its watch cannot resume.
var errCompacted = errors.New("the history is gone")

// A source is a set of keys or objects, as one client sees it.
type source interface {
	// list returns the revision at which it has read the set.
	list(ctx context.Context) (int64, error)
	// watch passes on each revision after the given one, until it fails.
	watch(after int64, deliver func(revision int64)) error
}

type feed struct {
	meter *meter
	// The times of the acknowledgments that have no event yet, by revision.
	pending map[int64]time.Time
	// The events that have no acknowledgment yet.
	early map[int64]bool
	// A list includes every write up to this revision.
	listed int64
}

// follow lists and watches a source as an informer does, and lists again if it must.
func (m *meter) follow(s source) *feed {
	f := &feed{meter: m, pending: map[int64]time.Time{}, early: map[int64]bool{}}
	m.mutex.Lock()
	m.feeds = append(m.feeds, f)
	m.mutex.Unlock()

	revision := f.list(s)
	go func() {
		for {
			err := s.watch(revision, func(delivered int64) {
				revision = delivered
				f.deliver(delivered)
			})
			if errors.Is(err, errCompacted) {
				m.add(relists, 1)
				revision = f.list(s)
				continue
			}
			m.note(fmt.Errorf("%w (watch)", err))
			time.Sleep(retryPause)
		}
	}()
	return f
}

func (f *feed) list(s source) (revision int64) {
	f.meter.insist(requestTimeout, func(ctx context.Context) (err error) {
		revision, err = s.list(ctx)
		return err
	})

	f.meter.mutex.Lock()
	defer f.meter.mutex.Unlock()
	f.listed = revision
	for written, since := range f.pending {
		if written <= revision {
			f.meter.waited(watching, since)
			delete(f.pending, written)
		}
	}
	return revision
}

// expect records an acknowledged write.
func (f *feed) expect(revision int64) {
	f.meter.mutex.Lock()
	defer f.meter.mutex.Unlock()
	if !f.early[revision] && revision > f.listed {
		f.pending[revision] = time.Now()
	}
	delete(f.early, revision)
}

func (f *feed) deliver(revision int64) {
	f.meter.mutex.Lock()
	defer f.meter.mutex.Unlock()
	since, isPending := f.pending[revision]
	if !isPending {
		f.early[revision] = true
		return
	}
	f.meter.waited(watching, since)
	delete(f.pending, revision)
}

// waitingSince returns the time of the oldest pending write, or zero. The caller holds the mutex.
func (f *feed) waitingSince() (oldest time.Time) {
	for _, since := range f.pending {
		if oldest.IsZero() || since.Before(oldest) {
			oldest = since
		}
	}
	return oldest
}

// countMissed gives up on the writes that are overdue. The caller holds the mutex.
func (f *feed) countMissed() {
	for revision, since := range f.pending {
		f.meter.waited(watching, since)
		if time.Since(since) > blindTime {
			f.meter.tally.Counts[missedEvents]++
			delete(f.pending, revision)
		}
	}
}
