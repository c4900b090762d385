package turns_test

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
)

const ms = time.Millisecond

// volume is a disk with one file, in simulated time.
type volume struct {
	*turns.Disk
	file *os.File
}

func onVolume(t *testing.T, latency time.Duration, test func(*testing.T, volume)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, make([]byte, 1<<16), 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		disks := &turns.Disks{Latency: latency}
		disks.Of(os.Stat(filepath.Dir(path))).NoteClient()
		test(t, volume{disks.Of(f.Stat()), f})
	})
}

// work makes n requests, and returns how long that takes.
func (v volume) work(ctx context.Context, n int, each time.Duration) time.Duration {
	began := time.Now()
	for range n {
		_ = v.Do(ctx, func() error {
			v.Sample(v.file)
			time.Sleep(each)
			return nil
		})
	}
	return time.Since(began)
}

func wantAbout(t *testing.T, got, want time.Duration) {
	t.Helper()
	if got < want*9/10 || got > want*11/10 {
		t.Errorf("took %v, want about %v", got, want)
	}
}

func TestJobLeavesTwoThirdsOfTheDiskToClients(t *testing.T) {
	for name, c := range map[string]struct{ latency, request, want time.Duration }{
		"cloud volume":                  {ms / 2, 2 * ms, 6 * ms},
		"requests too short for a rest": {ms / 2, ms / 10, 3 * ms / 10},
		"very slow requests":            {ms / 2, 40 * ms, 65 * ms},
		"distant disk":                  {10 * ms, 10 * ms, 14 * ms},
		"local SSD":                     {ms / 20, ms, ms},
	} {
		t.Run(name, func(t *testing.T) {
			onVolume(t, c.latency, func(t *testing.T, v volume) {
				job := loadhint.Background(t.Context())
				v.work(job, 10, c.request) // measures the disk
				wantAbout(t, v.work(job, 50, c.request), 50*c.want)
			})
		})
	}
}

func TestJobsShareOneThird(t *testing.T) {
	onVolume(t, ms, func(t *testing.T, v volume) {
		var jobs sync.WaitGroup
		for range 4 {
			jobs.Go(func() { wantAbout(t, v.work(loadhint.Background(t.Context()), 50, 2*ms), 4*50*6*ms) })
		}
		jobs.Wait()
	})
}

func TestOnlyPacedJobsRestAndOnlyForClients(t *testing.T) {
	onVolume(t, ms, func(t *testing.T, v volume) {
		wantAbout(t, v.work(t.Context(), 50, ms), 50*ms)
		job := loadhint.Background(t.Context())
		end := loadhint.JobOf(loadhint.Background(job)).SuspendPacing()
		wantAbout(t, v.work(job, 50, ms), 50*ms)
		end()
		wantAbout(t, v.work(job, 50, ms), 150*ms)
		time.Sleep(5 * time.Second)
		wantAbout(t, v.work(job, 50, ms), 50*ms)
	})
}

func TestHungJobDelaysAnotherOnlyOnce(t *testing.T) {
	onVolume(t, ms, func(t *testing.T, v volume) {
		var hung sync.WaitGroup
		defer hung.Wait()
		hung.Go(func() { v.work(loadhint.Background(t.Context()), 1, time.Hour) })
		synctest.Wait()
		wantAbout(t, v.work(loadhint.Background(t.Context()), 50, ms), time.Second+50*ms)
	})
}

func TestLoopRestsBetweenItsSteps(t *testing.T) {
	onVolume(t, ms, func(t *testing.T, v volume) {
		job, loop, began := loadhint.Background(t.Context()), v.NewLoop(), time.Now()
		for range 1000 {
			time.Sleep(ms / 10)
			loop.Step(job)
		}
		wantAbout(t, time.Since(began), 300*ms)
	})
}
