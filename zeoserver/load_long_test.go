//go:build long

package zeoserver_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Loads pause while the client's output buffer is full. No reply is lost or mixed up when the
// client reads again, and other clients are unaffected.
func TestStartedLoadsPauseForANonReadingClient(t *testing.T) {
	t.Parallel()
	s := &startingStorage{stallStorage: newStall()}
	t.Cleanup(s.started.Wait)
	cfg := serving(s)
	cfg.SendBufferBytes = 1 << 20
	cfg.MaxInFlight = 4
	srv := serve(t, cfg)
	lazy, other := srv.connect(t), srv.connect(t)
	const loads, size = 400, 100_000
	serial := other.commit(write{1, 0, strings.Repeat("x", size)}, write{2, 0, "two"})
	sent := make(chan error, 1)
	go func() {
		var w zeowire.Writer
		w.Encoding = lazy.w.Encoding
		for i := range loads {
			if err := w.LoadBefore(zeowire.IntID(int64(5000+i)), storage.OID(1+i%2), storage.MaxTID); err != nil {
				sent <- err
				return
			}
		}
		_, err := lazy.nc.Write(w.Bytes())
		sent <- err
	}()
	for range 100 {
		if data, _, _ := other.load(2, storage.MaxTID); data != "two" {
			t.Fatalf("got %q", data)
		}
	}
	got := make(map[zeowire.ID]bool)
	for len(got) < loads {
		m := lazy.message()
		if m.Name != zeowire.Reply {
			continue // an invalidation
		}
		n, _ := m.ID.Int()
		data, of, _ := revision(t, m.Args)
		if want := []string{strings.Repeat("x", size), "two"}[n%2]; data != want || of != serial || got[m.ID] {
			t.Fatalf("load %d: %d bytes of %v, again: %v", n, len(data), of, got[m.ID])
		}
		got[m.ID] = true
	}
	if err := <-sent; err != nil {
		t.Error(err)
	}
}
