//go:build long

package mirrortests

import (
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestSeveralBackendsRecoverAtOnceFromSeveralSources(t *testing.T) {
	scenario(t, 4, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		w.Fill(m, 600)
		for i, n := range []string{"b3", "b4"} {
			if err := m.Disable(t.Context(), n, "new disk"); err != nil {
				t.Fatal(err)
			}
			w.Disks[2+i] = memstorage.New(n)
		}
		before := map[string]int{"b1": count(w.Backend("b1"), storagetest.CallNext), "b2": count(w.Backend("b2"), storagetest.CallNext)}
		// Neither recovery can complete before both have started.
		gate := make(chan struct{})
		var opened atomic.Int32
		w.OnOpen(func(string, *storagetest.FaultyStorage) {
			if opened.Add(1) == 2 {
				close(gate)
			}
			<-gate
		})
		done := make(chan error, 2)
		for _, n := range []string{"b3", "b4"} {
			go func() { done <- m.Recover(t.Context(), n) }()
		}
		for range 2 {
			if err := <-done; err != nil {
				t.Fatal(err)
			}
		}
		w.WantInSync("b1", "b2", "b3", "b4")
		w.WantEqual("b1", "b2", "b3", "b4")
		for n, b := range before {
			if read := count(w.Backend(n), storagetest.CallNext) - b; read < 200 {
				t.Errorf("%d transactions were read from %s: the reads are not spread", read, n)
			}
		}
	})
}

func TestResyncStaysWithANearSource(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.Backends[1].Near = true
		m := w.Start()
		w.Fill(m, 1100)
		if err := m.Disable(t.Context(), "b3", "new disk"); err != nil {
			t.Fatal(err)
		}
		w.Disks[2] = memstorage.New("b3")
		before := count(w.Backend("b1"), storagetest.CallNext)
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		// It may supply the first chunk, and the headers from which the remaining work is counted.
		if read := count(w.Backend("b1"), storagetest.CallNext) - before; read%1100 > 300 || read > 1400 {
			t.Errorf("%d transactions were read from the remote backend", read)
		}
		w.WantEqual("b1", "b2", "b3")
	})
}
