//go:build linux

package maintenance

import (
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// keepUncached evicts files from the page cache until stop is called. Evicting them once would leave the later passes over
// a small file cached, unlike those over a large one.
func keepUncached(b *testing.B, paths ...string) (stop func()) {
	evict(paths...)
	running, cancel := context.WithCancel(b.Context())
	var evictor sync.WaitGroup
	evictor.Go(func() {
		for backoff.Sleep(running, 500*time.Millisecond) == nil {
			evict(paths...)
		}
	})
	return func() { cancel(); evictor.Wait() }
}

func evict(paths ...string) {
	for _, path := range paths {
		if f, err := os.Open(path); err == nil {
			_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // disk-reads/file shows the effect
			f.Close()
		}
	}
}

// usage is what the process has consumed.
type usage struct {
	cpu                     time.Duration
	read, written, fromDisk int64
}

func usageSoFar(b *testing.B) (u usage) {
	var r unix.Rusage
	testutil.Must(b, unix.Getrusage(unix.RUSAGE_SELF, &r))
	u.cpu, u.fromDisk = time.Duration(r.Utime.Nano()+r.Stime.Nano()), 512*int64(r.Inblock)
	counters, err := os.ReadFile("/proc/self/io")
	testutil.Must(b, err)
	_, err = fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &u.read, &u.written)
	testutil.Must(b, err)
	return u
}

// reportSince reports the usage since u, with bytes as ratios to the size of the file.
func (u usage) reportSince(b *testing.B, size int64) {
	now := usageSoFar(b)
	b.ReportMetric((now.cpu - u.cpu).Seconds(), "cpu-s")
	b.ReportMetric(float64(now.read-u.read)/float64(size), "reads/file")
	b.ReportMetric(float64(now.fromDisk-u.fromDisk)/float64(size), "disk-reads/file")
	b.ReportMetric(float64(now.written-u.written)/float64(size), "writes/file")
}
