package monitor_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storagetest"
)

// disk is the simulated disk of a backend.
type disk struct {
	mu    sync.Mutex // guards the fields below
	room  raidstorage.Room
	hangs chan struct{} // if not nil, queries block until it is closed
	count chan struct{} // if not nil, counting blobs blocks until it is closed
	asked int
}

func (d *disk) set(room raidstorage.Room, hangs chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.room, d.hangs = room, hangs
}

func (d *disk) queryCount() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.asked
}

// onDisk is a storage that reports its disk usage. Like a real disk, it ignores contexts.
type onDisk struct {
	*memstorage.Storage
	disk *disk
}

func (s onDisk) Room(_ context.Context, countBlobs bool) (raidstorage.Room, error) {
	s.disk.mu.Lock()
	room, hangs, count := s.disk.room, s.disk.hangs, s.disk.count
	s.disk.asked++
	s.disk.mu.Unlock()
	if hangs != nil {
		<-hangs
	}
	if !countBlobs {
		room.Blobs = -1
	} else if count != nil {
		<-count
	}
	return room, nil
}

// newMirror opens a mirror on the disks, and closes it after the test.
func newMirror(t *testing.T, disks map[string]*disk) *raidstorage.Mirror {
	t.Helper()
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	for _, name := range []string{"a", "b"} {
		store := memstorage.New(name)
		t.Cleanup(func() { store.Close() })
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
			return onDisk{store.Another(name), disks[name]}, nil
		}})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

func newMonitor(t *testing.T, cfg monitor.Config) *monitor.Monitor {
	t.Helper()
	m, err := monitor.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// The monitor shows a hanging disk's last result, and has at most one query of each kind pending.
func TestHungDiskDoesNotBlockTheMonitor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*disk{"a": {}, "b": {}}
		disks["a"].set(raidstorage.Room{Data: 10, Blobs: 5, Free: 100, Disk: 1000}, nil)
		disks["b"].set(raidstorage.Room{Data: 20, Blobs: 5, Free: 200, Disk: 2000}, nil)
		mirror := newMirror(t, disks)
		m := newMonitor(t, monitor.Config{Mirror: mirror})
		synctest.Wait()
		if a := m.Room("a"); a.Free != 100 || a.Size() != 15 || a.Disk != 1000 {
			t.Errorf("a has %+v", a)
		}
		hang := make(chan struct{})
		disks["a"].set(raidstorage.Room{Data: 11, Blobs: 6, Free: 99, Disk: 1000}, hang)
		disks["b"].set(raidstorage.Room{Data: 21, Blobs: 7, Free: 199, Disk: 2000}, nil)
		before := disks["a"].queryCount()
		time.Sleep(3 * time.Hour)
		if n := disks["a"].queryCount() - before; n != 2 {
			t.Errorf("a disk that hangs was asked %d times", n)
		}
		if a := m.Room("a"); a.Free != 100 || a.Size() != 15 {
			t.Errorf("while it hangs a has %+v", a)
		}
		if b := m.Room("b"); b.Free != 199 || b.Size() != 28 {
			t.Errorf("b has %+v", b)
		}
		start := time.Now()
		if err := m.Close(); err != nil || time.Since(start) > time.Second {
			t.Errorf("Close took %v: %v", time.Since(start), err)
		}
		close(hang)
		synctest.Wait()
	})
}

// One late answer of another host must not leave equal backends with different sizes for an hour.
func TestRefreshRepeatsADelayedCountOfBlobsButNotACostlyOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		delayed, costly := &disk{count: make(chan struct{})}, &disk{count: make(chan struct{})}
		m := newMonitor(t, monitor.Config{Mirror: newMirror(t, map[string]*disk{"a": delayed, "b": costly})})
		time.AfterFunc(100*time.Millisecond, func() { close(delayed.count) })
		time.AfterFunc(10*time.Second, func() { close(costly.count) })
		synctest.Wait()
		delayed.set(raidstorage.Room{Blobs: 300}, nil)
		costly.set(raidstorage.Room{Blobs: 300}, nil)
		for _, step := range []struct {
			pause time.Duration
			want  [2]int64
		}{{time.Second, [2]int64{0, -1}}, {15 * time.Second, [2]int64{300, 0}}, {30 * time.Minute, [2]int64{300, 0}}} {
			time.Sleep(step.pause)
			m.Refresh(t.Context())
			synctest.Wait()
			if got := [2]int64{m.Room("a").Blobs, m.Room("b").Blobs}; got != step.want {
				t.Errorf("after another %v, the blobs have %v bytes, want %v", step.pause, got, step.want)
			}
		}
	})
}

func TestDelayedFirstMeasurementComesByItselfOrOnRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := new(disk)
		cfg := monitor.Config{Mirror: newMirror(t, map[string]*disk{"a": d, "b": {}}), Delay: time.Second}
		left, asked := newMonitor(t, cfg), newMonitor(t, cfg)
		synctest.Wait()
		answers := make(chan struct{})
		d.set(raidstorage.Room{Data: 200, Blobs: 300}, answers)
		time.AfterFunc(time.Millisecond, func() { close(answers) })
		d.count = make(chan struct{}) // Refresh must not wait for a first count, which can take hours
		asked.Refresh(t.Context())
		close(d.count)
		if got := [2]int64{left.Room("a").Data, asked.Room("a").Data}; got != [2]int64{-1, 200} {
			t.Errorf("without and with Refresh, the data has %v bytes, want [-1 200]", got)
		}
		time.Sleep(cfg.Delay)
		if size := left.Room("a").Size(); size != 500 {
			t.Errorf("after the delay, the size is %d, want 500", size)
		}
	})
}

func TestNilMonitorReportsUnknownDiskUsage(t *testing.T) {
	t.Parallel()
	var none *monitor.Monitor
	if r := none.Room("a"); r.Free != -1 || r.Size() != -1 || r.Disk != -1 {
		t.Errorf("without a monitor: %+v", r)
	}
	if _, err := monitor.New(monitor.Config{}); err == nil {
		t.Error("there is a monitor of nothing")
	}
}

// The warning is repeated only after enough space was freed. A disk at the threshold must not cause
// an alert each time that a file is created or removed.
func TestLowSpaceWarningIsRaisedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const gb = 1_000_000_000
		disks := map[string]*disk{"a": {}, "b": {}}
		mirror := newMirror(t, disks)
		events := mirror.Watch(t.Context())
		var told []string
		step := func(free int64) {
			t.Helper()
			disks["a"].set(raidstorage.Room{Free: free, Disk: 1000 * gb, Path: "/a"}, nil)
			disks["b"].set(raidstorage.Room{Free: free, Disk: 10 * gb, Path: "/b"}, nil)
			time.Sleep(time.Minute)
			synctest.Wait()
			told = nil
			for len(events) > 0 {
				if e := <-events; e.Kind == raidstorage.EventRoom {
					told = append(told, fmt.Sprint(e.LowRoom, " ", e))
				}
			}
			slices.Sort(told)
		}
		m := newMonitor(t, monitor.Config{Mirror: mirror})
		for _, s := range []struct {
			free int64
			want []string
		}{
			{20 * gb, nil},
			{9 * gb, []string{"true backend a: only 9.0 GB of 1.0 TB are free at /a"}},
			{8 * gb, nil},
			{10.5 * gb, nil},
			{9 * gb, nil},
			{gb / 2, []string{"true backend b: only 500 MB of 10 GB are free at /b"}},
			{12 * gb, []string{"false backend a: 12 GB of 1.0 TB are free at /a", "false backend b: 12 GB of 10 GB are free at /b"}},
			{9 * gb, []string{"true backend a: only 9.0 GB of 1.0 TB are free at /a"}},
			{-1, []string{"false backend a: free space is no longer known"}},
			{9 * gb, []string{"true backend a: only 9.0 GB of 1.0 TB are free at /a"}},
		} {
			step(s.free)
			if diff := cmp.Diff(told, s.want); diff != "" {
				t.Errorf("with %d bytes free (got, want):\n%s", s.free, diff)
			}
		}
		if a, b := m.Room("a").Low, m.Room("b").Low; a != "only 9.0 GB of 1.0 TB are free at /a" || b != "" {
			t.Errorf("the low-space warning is %q for a, and %q for b", a, b)
		}
		history := mirror.Status().Backends[0].History
		if last := history[len(history)-1]; last.Kind != raidstorage.EventRoom || !last.LowRoom {
			t.Errorf("the history of a ends with %+v", last)
		}
	})
}

func TestLowSpaceThresholdIsConfigurable(t *testing.T) {
	t.Parallel()
	for threshold, want := range map[int64]bool{0: true, -1: false, 50: false, 100: true} {
		synctest.Test(t, func(t *testing.T) {
			disks := map[string]*disk{"a": {}, "b": {}}
			disks["a"].set(raidstorage.Room{Free: 50, Disk: 1000}, nil)
			m := newMonitor(t, monitor.Config{Mirror: newMirror(t, disks), LeastFree: threshold})
			synctest.Wait()
			if low := m.Room("a").Low; (low != "") != want {
				t.Errorf("with LeastFree %d and 50 of 1000 bytes free, the warning is %q", threshold, low)
			}
			m.SetLeastFree(60)
			synctest.Wait()
			if low := m.Room("a").Low; low == "" {
				t.Error("another LeastFree has no effect")
			}
		})
	}
}

// A nested mirror reports its fullest disk, and wrappers forward the query.
func TestNestedMirrorReportsItsFullestDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*disk{"a": {}, "b": {}}
		disks["a"].set(raidstorage.Room{Data: 10, Blobs: 7, Free: 100, Disk: 1000, Path: "/a"}, nil)
		disks["b"].set(raidstorage.Room{Data: 12, Blobs: 5, Free: 90, Disk: 900, Path: "/b"}, nil)
		inner := newMirror(t, disks)
		outer, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []raidstorage.Backend{
			{Name: "inner", Open: func(context.Context) (raidstorage.Storage, error) { return storagetest.Faulty(inner), nil }},
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer outer.Close()
		got, err := outer.AskRoom(t.Context(), "inner", true)
		if diff := cmp.Diff(got, raidstorage.Room{Data: 12, Blobs: 7, Free: 90, Disk: 900, Path: "/b"}); err != nil || diff != "" {
			t.Errorf("%v (got, want):\n%s", err, diff)
		}
		if _, err := outer.AskRoom(t.Context(), "other", false); raidstorage.Classify(err) != raidstorage.ClassRefusal {
			t.Errorf("of a backend that is not there: %v", err)
		}
	})
}

// Counting millions of blobs takes hours.
func TestADiskThatFillsUpWhileBlobsAreCountedStaysLow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		counted := make(chan struct{})
		disks := map[string]*disk{"a": {count: counted}, "b": {}}
		disks["a"].set(raidstorage.Room{Data: 1, Blobs: 7, Free: 50, Disk: 100}, nil)
		mirror := newMirror(t, disks)
		m := newMonitor(t, monitor.Config{Mirror: mirror})
		time.Sleep(time.Hour)
		disks["a"].set(raidstorage.Room{Data: 2, Blobs: 8, Free: 5, Disk: 100}, nil)
		time.Sleep(time.Hour + time.Second)
		events := mirror.Watch(t.Context())
		close(counted)
		synctest.Wait()
		if a := m.Room("a"); a.Free != 5 || a.Low == "" || a.Size() != 9 {
			t.Errorf("when they are counted a has %+v", a)
		}
		if len(events) > 0 {
			t.Errorf("unexpected event: %v", <-events)
		}
	})
}

// A query to the old disk may never return.
func TestNewDiskIsPolledWhileTheOldOneHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]*disk{"a": {}, "b": {}}
		mirror := newMirror(t, disks)
		hang := make(chan struct{})
		disks["a"].set(raidstorage.Room{Free: 50, Disk: 100}, hang)
		m := newMonitor(t, monitor.Config{Mirror: mirror})
		time.Sleep(time.Hour)
		if err := mirror.Disable(t.Context(), "a", "its disk hangs"); err != nil {
			t.Fatal(err)
		}
		disks["a"].set(raidstorage.Room{Free: 5, Disk: 100}, nil)
		if err := mirror.Recover(t.Context(), "a"); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			time.Sleep(time.Minute)
			if a := m.Room("a"); a.Free != 5 || a.Low == "" {
				t.Errorf("the new disk has %+v", a)
			}
			if hang != nil {
				close(hang) // the old disk finally responds
				hang = nil
			}
		}
	})
}
