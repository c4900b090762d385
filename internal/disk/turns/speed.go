package turns

import (
	"cmp"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// A local SSD serves clients and jobs together, and turns would only slow the jobs. Its throughput does not identify it,
// because a network volume is as fast while its burst credit lasts. Its latency does: it reads one block in a tenth of the
// time. A wrong result costs only speed.

const (
	fastLatency = 250 * time.Microsecond
	// A measurement takes one sample in each of several turns, while no other job loads the disk. Its result is the
	// sample of this rank, since a busy processor delays some reads, and a disk's own cache answers others.
	samples, rank = 8, 2
	// A measurement is repeated after these times. A busy machine can make a disk seem slow, but not fast.
	slowFor, fastFor = time.Second, time.Minute
)

// speed is the measured latency of a disk.
type speed struct {
	mu       sync.Mutex
	pending  []time.Duration
	measured time.Duration
	expires  time.Time
}

func (s *speed) latency() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.measured
}

func (s *speed) isFast() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.measured < fastLatency && time.Now().Before(s.expires)
}

func (s *speed) isDue() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !time.Now().Before(s.expires)
}

func (s *speed) add(sample time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending = append(s.pending, sample); len(s.pending) < samples {
		return
	}
	slices.Sort(s.pending)
	s.measured, s.pending, s.expires = s.pending[rank], nil, time.Now().Add(slowFor)
	if s.measured < fastLatency {
		s.expires = time.Now().Add(fastFor)
	}
}

// Sample times the read of a random block of f, if the speed of d is due to be measured. A job calls it in its turns. It
// can hang, as any read can.
func (d *Disk) Sample(f *os.File) {
	if d == nil || !d.speed.isDue() {
		return
	}
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return
	}
	disk := osfile.NewDirect(f)
	defer disk.Close()
	block, off := osfile.AlignedBuffer(osfile.DirectBlock), rand.Int64N(info.Size())&-osfile.DirectBlock
	began := time.Now()
	if n, _ := disk.ReadAt(block, off); n > 0 { // the job's own reads deal with errors
		d.speed.add(cmp.Or(d.set.Latency, time.Since(began)))
	}
}
