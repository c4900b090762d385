package remote_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// BenchmarkSession compares an exported file with a bare one, for loads and for commits of one
// small object as a mirror makes them. The two alternate and the best rounds count, because the
// machine may be busy. ns/op is the time of the exported file, and extra-% is its overhead.
func BenchmarkSession(b *testing.B) {
	opts := filestorage.Options{Durability: filestorage.NoSync} // fsync would hide the overhead
	bare, err := inFile(b.TempDir(), opts)(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	l := remote.NewExporter(inFile(b.TempDir(), opts))
	files := []*benchmarked{{Storage: export(b, l, 1)}, {Storage: bare}}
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
	wait, err := txn.(storage.FinishStarter).StartFinish(ctx)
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

// BenchmarkCommitsOverTwoHosts compares a mirror of a local and an exported file with a mirror of a
// local file and a ZEO server, and with a mirror of two local files, all with fsync. They
// alternate. It reports the median commits per second of one small object, and the ratios.
func BenchmarkCommitsOverTwoHosts(b *testing.B) {
	files := filestorage.Options{}
	mirrors := []*raidstorage.Mirror{
		mirrorOf(b, inFile(b.TempDir(), files), exportedFile(b, files)),
		mirrorOf(b, inFile(b.TempDir(), files), servedFile(b, files)),
		mirrorOf(b, inFile(b.TempDir(), files), inFile(b.TempDir(), files)),
	}
	for _, writers := range []int{1, 8} {
		b.Run(fmt.Sprint("writers=", writers), func(b *testing.B) {
			rates := make([][]float64, len(mirrors))
			for b.Loop() {
				for i, m := range mirrors {
					rates[i] = append(rates[i], commitsPerSecond(b, m, writers))
				}
			}
			medians := make([]float64, len(mirrors))
			for i := range rates {
				slices.Sort(rates[i])
				medians[i] = rates[i][len(rates[i])/2]
			}
			b.ReportMetric(medians[0], "two-hosts/s")
			b.ReportMetric(medians[1], "one-host-and-server/s")
			b.ReportMetric(medians[2], "one-host/s")
			b.ReportMetric(medians[0]/medians[1], "of-server")
			b.ReportMetric(medians[0]/medians[2], "of-one-host")
		})
	}
}

// exportedFile returns an opener for a file that another host exports.
func exportedFile(b *testing.B, files filestorage.Options) opener {
	address := serve(b, nil, map[string]*remote.Exporter{"main/a": newExporter(b, inFile(b.TempDir(), files))})
	return func(ctx context.Context) (raidstorage.Storage, error) {
		return remote.Dial(ctx, dialOptions(b, address, 1))
	}
}

// servedFile returns an opener for a file behind a ZEO server.
func servedFile(b *testing.B, files filestorage.Options) opener {
	file, err := inFile(b.TempDir(), files)(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": file}, TempDir: b.TempDir()})
	if err != nil {
		b.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	b.Cleanup(func() {
		if err := errors.Join(server.Close(), <-served, file.Close()); err != nil {
			b.Error(err)
		}
	})
	return func(ctx context.Context) (raidstorage.Storage, error) {
		return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{l.Addr().String()}, Storage: "1"})
	}
}

// commitsPerSecond measures the commit rate of writers that each modify their own object.
func commitsPerSecond(b *testing.B, m *raidstorage.Mirror, writers int) float64 {
	const each = 200
	var all sync.WaitGroup
	began := time.Now()
	for i := range writers {
		all.Go(func() {
			if err := commitOver(b.Context(), m, raidstorage.OID(i+1), each); err != nil {
				b.Error(err)
			}
		})
	}
	all.Wait()
	return float64(writers*each) / time.Since(began).Seconds()
}

// commitOver commits an object repeatedly.
func commitOver(ctx context.Context, m *raidstorage.Mirror, oid raidstorage.OID, times int) error {
	serial := raidstorage.TID(0)
	if rev, err := m.LoadBefore(ctx, oid, raidstorage.MaxTID); err == nil {
		serial = rev.Serial
	}
	for range times {
		txn, err := m.Begin(ctx, raidstorage.Meta{})
		if err != nil {
			return err
		}
		if err := txn.Store(ctx, oid, serial, make([]byte, 500)); err != nil {
			return err
		}
		if _, err := txn.Vote(ctx); err != nil {
			return err
		}
		if serial, err = txn.Finish(ctx); err != nil {
			return err
		}
	}
	return nil
}
