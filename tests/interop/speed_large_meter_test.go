//go:build interop && compare

package interop_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// consumption is what processes have consumed. Sizes are in bytes.
type consumption struct {
	elapsed, cpu time.Duration
	read         int64 // by system calls, so also from the page cache and from sockets
	diskRead     int64
	diskWritten  int64
	memory       int64 // anonymous; as a result, the largest rise in one process
	trips        int64 // between hosts
}

func (c consumption) String() string {
	return fmt.Sprintf("%.2f s, CPU %.1f s, read %.0f MB (%.0f MB from disks), wrote %.0f MB, %d round trips",
		c.elapsed.Seconds(), c.cpu.Seconds(), float64(c.read)/1e6, float64(c.diskRead)/1e6, float64(c.diskWritten)/1e6, c.trips)
}

// meter samples the processes of a benchmark, and limits the page cache of their data files.
type meter struct {
	dirs       []string // of the databases
	cacheBytes int64    // for each database

	mu      sync.Mutex
	samples map[int]*samples // by pid
}

type samples struct {
	first, last consumption
	peak        int64
}

// watch adds the process group of p. All its consumption counts for a measurement in progress.
func (m *meter) watch(p *process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			if group, _ := syscall.Getpgid(pid); group == p.Pid() {
				m.samples[pid] = &samples{}
			}
		}
	}
}

// measure runs an operation on a cold cache. Whenever the processes have moved cacheBytes to or from
// each of the busy disks, it evicts the data files again, like a machine with too little memory.
func (m *meter) measure(disks int, operation func()) consumption {
	syscall.Sync()
	m.evict()
	m.restart()
	started, done := time.Now(), make(chan struct{})
	var sampler sync.WaitGroup
	sampler.Go(func() {
		// A sample of three hosts takes over a millisecond from them, and a large cache fills slowly.
		interval := min(max(20, time.Duration(m.cacheBytes/1e6)), 200) * time.Millisecond
		for tick, evicted := time.Tick(interval), int64(0); ; {
			select {
			case <-done:
				return
			case <-tick:
			}
			if c := m.total(); c.diskRead+c.diskWritten-evicted > int64(disks)*m.cacheBytes {
				evicted = c.diskRead + c.diskWritten
				m.evict()
			}
		}
	})
	defer sampler.Wait()
	defer close(done)
	operation()
	elapsed := time.Since(started)
	c := m.total()
	c.elapsed = elapsed
	return c
}

func (m *meter) evict() {
	for _, dir := range m.dirs {
		paths, _ := filepath.Glob(filepath.Join(dir, "Data.fs*"))
		for _, path := range paths {
			evictFile(path)
		}
	}
}

// evictBlobs leaves the blob directories of the databases cached, but not the contents of their files.
// Otherwise the first copy would warm the cache for the next.
func evictBlobs(dirs ...string) {
	syscall.Sync()
	for _, dir := range dirs {
		filepath.WalkDir(filepath.Join(dir, "blobs"), func(path string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				evictFile(path)
			}
			return nil
		})
	}
}

func evictFile(path string) {
	if f, err := os.Open(path); err == nil {
		unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
		f.Close()
	}
}

// restart makes the present the start of the next total.
func (m *meter) restart() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for pid := range m.samples {
		if now, ok := sampleProcess(pid); ok {
			m.samples[pid] = &samples{first: now, last: now}
		} else {
			delete(m.samples, pid)
		}
	}
}

// total returns the consumption since restart. A process that has exited counts until its last sample.
func (m *meter) total() (c consumption) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for pid, s := range m.samples {
		if now, ok := sampleProcess(pid); ok {
			s.last, s.peak = now, max(s.peak, now.memory)
		}
		c.cpu += s.last.cpu - s.first.cpu
		c.read += s.last.read - s.first.read
		c.diskRead += s.last.diskRead - s.first.diskRead
		c.diskWritten += s.last.diskWritten - s.first.diskWritten
		c.memory = max(c.memory, s.peak-s.first.memory)
	}
	return c
}

func sampleProcess(pid int) (c consumption, running bool) {
	file := func(name string) []byte {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
		return text
	}
	value := func(text []byte, key string) (n int64) {
		_, rest, _ := bytes.Cut(text, []byte(key))
		fmt.Sscan(string(rest), &n)
		return n
	}
	io, stat := file("io"), bytes.Fields(file("stat"))
	c.memory = value(file("status"), "RssAnon:") << 10
	if c.memory == 0 {
		return c, false
	}
	const utime, stime, tick = 13, 14, 10 * time.Millisecond
	c.cpu = time.Duration(value(stat[utime], "")+value(stat[stime], "")) * tick
	c.read, c.diskRead, c.diskWritten = value(io, "rchar:"), value(io, "\nread_bytes:"), value(io, "\nwrite_bytes:")
	return c, true
}
