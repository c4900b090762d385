//go:build long

package zeowire_test

import (
	"bytes"
	"runtime"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

func TestEveryGoldenMessageCutOffIsAnError(t *testing.T) {
	t.Parallel()
	for _, g := range goldens(t) {
		d := zeowire.Decoder{Encoding: g.encoding}
		step := 1 + len(g.body)/200 // every byte of short messages
		for n := 0; n < len(g.body); n += step {
			_, err := d.Value(g.body[:n])
			wantError[*zeowire.DecodeError](t, err)
		}
		_, err := d.Value(append(bytes.Clone(g.body), 0))
		wantError[*zeowire.DecodeError](t, err)
	}
}

// The test is not parallel, because it measures the memory of the process.
func TestBombsAreRefusedCheaply(t *testing.T) {
	for _, b := range bombs() {
		body := b.body
		if b.encoding == zeowire.Pickle {
			body += "."
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		start := time.Now()
		d := zeowire.Decoder{Encoding: b.encoding}
		_, err := d.Value([]byte(body))
		took := time.Since(start)
		runtime.ReadMemStats(&after)
		if err == nil {
			t.Errorf("%s: no error", b.name)
			continue
		}
		wantError[*zeowire.DecodeError](t, err)
		// A list under construction takes 200 bytes, and the total includes the garbage of growing
		// slices.
		if n := after.TotalAlloc - before.TotalAlloc; n > 1<<20+1300*uint64(min(len(body), 1<<20)) {
			t.Errorf("%s: %d bytes for a message of %d", b.name, n, len(body))
		}
		if took > 20*time.Second {
			t.Errorf("%s: %v", b.name, took)
		}
	}
}
