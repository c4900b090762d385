//go:build long

package transfer

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCommandAndLibraryDetectTheSamePacks(t *testing.T) {
	const gap = "will lack part of the history"
	for _, c := range []struct {
		name    string
		between func(t *testing.T, source, dest *filestorage.Storage, last storage.TID)
		warning string // the library refuses instead
		lacks   bool
	}{
		{name: "source packed to the end of the copy", between: func(t *testing.T, source, _ *filestorage.Storage, last storage.TID) {
			testutil.Must(t, source.Pack(t.Context(), storage.PackOptions{Through: last}))
		}},
		{name: "copy packed", between: func(t *testing.T, _, dest *filestorage.Storage, last storage.TID) {
			testutil.Must(t, dest.Pack(t.Context(), storage.PackOptions{Through: last}))
		}},
		{name: "change packed", warning: gap, between: func(t *testing.T, source, _ *filestorage.Storage, _ storage.TID) {
			testutil.Must(t, source.Pack(t.Context(), storage.PackOptions{Through: put(t, source, 1, "changed")}))
		}},
		{name: "deletion packed", warning: gap, between: func(t *testing.T, source, _ *filestorage.Storage, _ storage.TID) {
			deleteAndPack(t, source, 1)
		}},
		{name: "garbage collected in the source", warning: gap, between: func(t *testing.T, source, _ *filestorage.Storage, _ storage.TID) {
			testutil.Must(t, source.Pack(t.Context(), storage.PackOptions{Through: put(t, source, 0, "changed", 2), GC: true}))
		}},
		{name: "garbage collected in the copy", warning: "lacks objects", lacks: true, between: func(t *testing.T, _, dest *filestorage.Storage, last storage.TID) {
			testutil.Must(t, dest.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}))
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			source, dest := create(t, file(dir, "db")), create(t, file(dir, "dest"))
			put(t, source, 0, "replaced")
			put(t, source, 1, "one")
			put(t, source, 2, "two")
			last := put(t, source, 0, "root")
			job, warnings := newJob(serve(t, source), serve(t, dest)), ""
			job.Warn = func(text string) { warnings += text }
			_, err := Run(t.Context(), job)
			testutil.Must(t, err)
			c.between(t, source, dest, last)
			put(t, source, 3, "new")

			_, err = raidstorage.Copy(t.Context(), dest, source, raidstorage.CopyOptions{})
			if errtype.Is[*storage.InvalidError](err) != (c.warning != "") {
				t.Errorf("Copy returned %v", err)
			}
			for range 2 { // the second run compares what the first has left
				put(t, source, 3, "newer")
				job.Source, job.Dest = serve(t, source), serve(t, dest)
				_, err = Run(t.Context(), job)
				testutil.Must(t, err)
			}
			if !strings.Contains(warnings, c.warning) || (warnings == "") != (c.warning == "") {
				t.Errorf("the command warned %q, want %q", warnings, c.warning)
			}
			put(t, source, 4, "newest")
			_, err = raidstorage.Copy(t.Context(), dest, source, raidstorage.CopyOptions{})
			if testutil.Must(t, err); !c.lacks {
				wantSameObjects(t, dest, source)
			}

			byLibrary := create(t, file(dir, "library"))
			_, err = raidstorage.Copy(t.Context(), byLibrary, dest, raidstorage.CopyOptions{})
			testutil.Must(t, err)
			wantSameObjects(t, byLibrary, dest)
			_, err = Run(t.Context(), newJob(serve(t, dest), file(dir, "command")))
			testutil.Must(t, err)
			wantSameObjects(t, create(t, file(dir, "command")), dest)
		})
	}
}
