package remote_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/filestorage"
)

// BenchmarkLending compares a file that is lent with a file that is not: commits of one small
// object, as a mirror makes them, and loads. The two take turns, and the best turns count, as the
// machine may have other work: ns/op is the time of the lent file, extra-% what it takes more.
func BenchmarkLending(b *testing.B) {
	opts := filestorage.Options{Durability: filestorage.NoSync} // waiting for a disk would hide it
	bare, err := inFile(b.TempDir(), opts)(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	l := remote.NewExporter(inFile(b.TempDir(), opts))
	files := []*benchmarked{{Storage: lend(b, l, 1)}, {Storage: bare}}
	for name, call := range map[string]func(*benchmarked, *testing.B){"commit": (*benchmarked).commit, "load": (*benchmarked).load} {
		b.Run(name, func(b *testing.B) {
			const turn = 100
			best := [2]time.Duration{time.Hour, time.Hour}
			for b.Loop() {
				for i, f := range files {
					began := time.Now()
					for range turn {
						call(f, b)
					}
					best[i] = min(best[i], time.Since(began))
				}
			}
			b.ReportMetric(float64(best[0])/turn, "ns/op")
			b.ReportMetric(100*float64(best[0]-best[1])/float64(best[1]), "extra-%")
		})
	}
	if err := bare.Close(); err != nil {
		b.Error(err)
	}
	if err := l.Close(); err != nil {
		b.Error(err)
	}
}

// benchmarked is a storage with one object.
type benchmarked struct {
	raidstorage.Storage
	serial raidstorage.TID
}

func (s *benchmarked) commit(b *testing.B) {
	ctx := b.Context()
	txn, err := s.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		b.Fatal(err)
	}
	if err := txn.Store(ctx, 1, s.serial, make([]byte, 500)); err != nil {
		b.Fatal(err)
	}
	vote, err := txn.Vote(ctx)
	if err != nil {
		b.Fatal(err)
	}
	wait, err := txn.(raidstorage.FinishStarter).StartFinish(ctx)
	if err != nil {
		b.Fatal(err)
	}
	if err := wait(ctx); err != nil {
		b.Fatal(err)
	}
	s.serial = vote.TID
}

func (s *benchmarked) load(b *testing.B) {
	if s.serial == 0 {
		s.commit(b)
	}
	if _, err := s.LoadBefore(b.Context(), 1, raidstorage.MaxTID); err != nil {
		b.Fatal(err)
	}
}
