package rebuild_test

import (
	"context"
	"fmt"
	"iter"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// watchedPeers lists the iterations of its sources.
type watchedPeers struct {
	logtest.Peers
	names []string
	reads []string
}

type watchedSource struct {
	heal.Source
	peers *watchedPeers
	name  string
	stale *bool
}

func (p *watchedPeers) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for i, s := range p.Copies {
			stale := new(bool)
			if !yield(watchedSource{s, p, p.names[i], stale}, nil) {
				return
			}
			*stale = true
		}
	}
}

func (s watchedSource) Name() string { return s.name }

func (s watchedSource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if *s.stale {
		panic("a source is used after the loop has continued")
	}
	skipping := map[bool]string{true: " skipping"}[heal.ModeOf(ctx) == heal.Skipping]
	s.peers.reads = append(s.peers.reads, s.name+skipping)
	return s.Source.Iterate(ctx, from, through)
}

// A search in vain takes seconds, and has made a takeover last 30 s.
func TestEverySourceIsTriedStrictlyBeforeOneIsSearchedExhaustively(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ sources, want string }{
		{"damaged,intact", "damaged,intact"},
		{"damaged,backup intact", "damaged,backup intact"},
		{"intact,backup intact", "intact"},
		{"other,intact", "other,intact"},
		{"damaged,other", "damaged,other,damaged,damaged skipping"},
	} {
		for _, unconfirmed := range []bool{false, true} {
			t.Run(fmt.Sprint(c.sources, ", unconfirmed ", unconfirmed), func(t *testing.T) {
				l, _ := accounts(t)
				peers := &watchedPeers{names: strings.Split(c.sources, ",")}
				for _, name := range peers.names {
					source := l.Replica()
					if name == "damaged" {
						source.Rot("second")
					} else if name == "other" { // it has no sums, so it looks intact
						source.Restart(func() { source.Rot("first"); source.Rot("second"); l.Must(os.Remove(source.Path + ".sums")) })
					}
					peers.Copies = append(peers.Copies, source.Storage)
				}
				l.Must(l.Close())
				if unconfirmed {
					l.Must(os.Chtimes(l.Path, time.Time{}, time.Unix(1e9, 0)))
				}
				s, err := filestorage.Open(openargs.WithPeers(t.Context(), peers), l.Path, l.Opts)
				l.Must(err)
				defer s.Close()
				l.Storage = s
				l.Rot("irst")
				l.WantData(1, "first balance")
				want := c.want
				if unconfirmed && strings.HasSuffix(want, "skipping") {
					want += ",damaged,damaged skipping" // after the examination
				}
				if got := strings.Join(slices.Compact(peers.reads), ","); got != want {
					t.Errorf("got the reads %s, want %s", got, want)
				}
			})
		}
	}
}
