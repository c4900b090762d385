package backups

import (
	"context"
	"io"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

const roundTrip = 100 * time.Millisecond

// distantStore takes a round trip for each read. In a test's bubble, nothing else takes time.
type distantStore struct{ archive.Store }

func (s distantStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	time.Sleep(roundTrip)
	return s.Store.Get(ctx, key)
}

func (s distantStore) List(ctx context.Context, prefix string) iter.Seq2[archive.Object, error] {
	time.Sleep(roundTrip)
	return s.Store.List(ctx, prefix)
}

// startAtADistance starts a machine whose archive is a round trip away from now on.
func (m *machine) startAtADistance() {
	if _, isDistant := m.link.Store.(distantStore); !isDistant {
		m.link = &link{Store: distantStore{m.link.Store}}
	}
	m.start()
}

func TestFirstCommitWaitsAtMostThreeRoundTrips(t *testing.T) {
	withMachine(t, func(m *machine) {
		for _, event := range []struct {
			name string
			term uint64
		}{{"the first restart", 0}, {"the second restart", 0}, {"a takeover", 1}, {"the next takeover", 2}} {
			m.term = event.term
			began := time.Now()
			m.startAtADistance()
			m.MustCommit(m.mirror, 1, "work")
			if trips := int(time.Since(began) / roundTrip); trips < 1 || trips > 3 {
				m.T.Errorf("after %s, the commit waited for %d round trips", event.name, trips)
			}
			m.stop()
		}
	})
}

// The verdict of a distant archive comes long after the answer that lets a healthy server commit.
func TestDistantArchiveBlocksEvenTheFirstCommit(t *testing.T) {
	for name, c := range map[string]struct {
		outdated func(*machine) *machine
		reason   string
	}{
		"reverted": {(*machine).reverted, wentBack},
		"reverted, with a commit before a late verdict": {func(m *machine) *machine {
			image := m.reverted()
			image.link.hangsUntil = time.Now().Add(5 * time.Second)
			image.start()
			image.wantCommitAfter(answerTimeout)
			image.stop()
			return image
		}, wentBack},
		"lacks a commit of a run before its own": {func(m *machine) *machine {
			image := m.image()
			m.start()
			synctest.Wait()
			image.start()
			synctest.Wait()
			m.wantCommit()
			m.stop()
			image.stop()
			return image
		}, wentBack},
		"has the latest commit, which an adoption has given up": {func(m *machine) *machine {
			image := m.reverted()
			for range 2 { // only the second commit is in a segment
				image.link.hangsUntil = time.Now().Add(5 * time.Second)
				image.start()
				image.wantCommitAfter(answerTimeout)
				image.stop()
			}
			m.adopt()
			m.start()
			m.stop()
			return image
		}, wentBack},
		"replaced by an idle server": {func(m *machine) *machine {
			successor := m.copy()
			successor.adopt()
			successor.start()
			time.Sleep(time.Minute) // it waits for an objection
			successor.stop()
			return m
		}, "has been replaced"},
	} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, func(m *machine) {
				outdated := c.outdated(m)
				outdated.startAtADistance()
				outdated.wantBlocked(c.reason)
			})
		})
	}
}
