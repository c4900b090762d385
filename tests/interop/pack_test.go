//go:build interop

package interop_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// One immediate pack removes what the last transaction deleted from the files of two runzeo
// servers, and the mirror can restart with them (rule K6).
func TestAPackOfZEOServersDropsWhatWasJustDeleted(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	m := newZEOMirror(ctx, t, "")
	pythonOutput(ctx, t, "pack.py", m.address)
	for _, s := range m.members {
		file, err := os.Stat(filepath.Join(s.dir, "Data.fs"))
		if err != nil {
			t.Fatal(err)
		}
		if file.Size() > 1<<20 {
			t.Errorf("%s has %d bytes after the pack", s.dir, file.Size())
		}
	}
	m.raid.stop(ctx, t)
	for _, s := range m.members {
		s.stop(ctx, t)
		s.start(ctx, t)
	}
	m.start(ctx, t)
	m.raid.expect(ctx, t, 0, "optimal", "status")
}
