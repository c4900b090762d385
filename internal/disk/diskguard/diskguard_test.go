package diskguard_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
)

func isHung(err error) bool {
	_, ok := errors.AsType[*diskguard.HungError](err)
	return ok
}

func TestOnlyTheFirstCallWaitsForAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, resume := diskguard.New("/mnt/a"), make(chan struct{})
		var discarded atomic.Int32
		open := func() (int, error) { <-resume; return 7, nil }
		began := time.Now()
		for range 3 {
			_, err := diskguard.Call(t.Context(), g, time.Second, open, func(n int) { discarded.Add(int32(n)) })
			if !isHung(err) || !strings.Contains(err.Error(), "/mnt/a") {
				t.Errorf("got %v, want an error that names the disk", err)
			}
		}
		released := false
		if err := g.Release(func() error { <-resume; released = true; return nil }); err != nil || time.Since(began) != time.Second {
			t.Errorf("the calls took %v; Release returned %v", time.Since(began), err)
		}
		close(resume)
		synctest.Wait()
		if n, err := diskguard.Call(t.Context(), g, time.Second, open, nil); n != 7 || err != nil || discarded.Load() != 7 || !released {
			t.Errorf("after the hang: got %d, %v; discarded %d, released %v", n, err, discarded.Load(), released)
		}
	})
}

// Callers that give up early, such as clients that reconnect, must not use up threads either.
//
// Without rule D3: Clients retry for a day, and the process runs out of threads.
func TestBlockedCallsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, resume := diskguard.New("/mnt/a"), make(chan struct{})
		var blocked atomic.Int32
		block := func() error { blocked.Add(1); <-resume; return nil }
		var callers sync.WaitGroup
		for range 10 * diskguard.MaxCalls {
			callers.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if err := g.Do(ctx, time.Minute, block); err != context.DeadlineExceeded {
					t.Errorf("got %v, want the context's error", err)
				}
				g.Try(func() { _ = block() })
			})
		}
		callers.Wait()
		synctest.Wait()
		if n := blocked.Load(); n != diskguard.MaxCalls || g.Hung() {
			t.Errorf("%d calls are blocked, want %d; hung: %v", n, diskguard.MaxCalls, g.Hung())
		}
		close(resume)
		if g.Wait(); !g.Idle() {
			t.Error("calls are still running after Wait")
		}
	})
}

type slowFile struct {
	resume chan struct{}
	data   []byte
}

func (f *slowFile) Read(p []byte) (int, error) { <-f.resume; return copy(p, f.data), nil }
func (f *slowFile) WriteAt(p []byte, _ int64) (int, error) {
	<-f.resume
	return copy(f.data, p), nil
}

func TestAbandonedCallsDoNotUseTheCallersMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source, target := &slowFile{make(chan struct{}), []byte("disk")}, &slowFile{make(chan struct{}), []byte("....")}
		r, buf := diskguard.New("a").Reader(t.Context(), time.Second, io.NopCloser(source)), []byte("data")
		_, readErr := r.Read(buf)
		_, writeErr := diskguard.New("b").WriteAt(t.Context(), time.Second, target, buf, 0)
		if !isHung(readErr) || !isHung(writeErr) {
			t.Fatalf("read: %v; write: %v", readErr, writeErr)
		}
		copy(buf, "next")
		close(source.resume)
		close(target.resume)
		synctest.Wait()
		if string(buf) != "next" || string(target.data) != "data" {
			t.Errorf("the caller has %q, and the file %q", buf, target.data)
		}
		if n, err := r.Read(buf); !isHung(err) {
			t.Errorf("the reader skipped the abandoned bytes: got %d, %v", n, err)
		}
	})
}

func TestLargeReadsAreComplete(t *testing.T) {
	t.Parallel()
	want := bytes.Repeat([]byte("0123456"), 500_000)
	got := make([]byte, len(want))
	n, err := diskguard.New("a").ReadAt(t.Context(), 0, bytes.NewReader(want), got, 3)
	if err != io.EOF || !bytes.Equal(got[:n], want[3:]) {
		t.Errorf("got %d bytes, %v; want the last %d and EOF", n, err, len(want)-3)
	}
}

func TestPanicReachesTheCaller(t *testing.T) {
	t.Parallel()
	defer func() {
		if p := recover(); p != "bug" {
			t.Errorf("recovered %v", p)
		}
	}()
	_ = diskguard.New("a").Do(t.Context(), 0, func() error { panic("bug") })
}
