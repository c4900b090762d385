package olddata

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
)

func write(t *testing.T, path string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("old"), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyOldFilesAreListed(t *testing.T) {
	t.Parallel()
	root := mounts.Resolve(t.TempDir())
	want := map[string]string{
		"db/Data.fs.old": Packed, "blobs.old/": Packed,
		"db/Data.fs.tr0": Saved, "db/Data.fs.tr0.blobs/": Saved, "db/Data.fs.tr12.part": Saved, "db-Data.fs.tr0": Saved,
		"state/first-Data.fs.tr0": Saved, "blobs/.raidstorage-saved.tr3/": Saved,
		"db/Data.fs.staged/": Staged, "blobs/.raidstorage-staged/": Staged, "db/Data.fs.partial": Staged,
		"db/Data.fs.torn0": SetAside, "db/Data.fs.damaged1": SetAside, "db/Data.fs.pack0": SetAside, "db/Data.fs.tmp": SetAside, "blobs/damaged/": SetAside,
		"db/Data.fs": "", "db/Data.fs.index": "", "db/Data.fs.mending": "", "db/Data.fs.catalog": "", "db/Data.fs.catalog.old": "",
		"db/Data.fs.tr0.note": "", "blobs/0x00/": "", "state/second-Data.fs.tr0": "",
	}
	for name := range want {
		if strings.HasSuffix(name, "/") {
			name += "0x01/0x02.blob"
		}
		write(t, filepath.Join(root, name))
	}
	maps.DeleteFunc(want, func(_, kind string) bool { return kind == "" })
	l := New(root+"/db/Data.fs", root+"/blobs/", root+"/state/first-Data.fs")
	files := l.List(t.Context())
	for _, f := range *files {
		name := strings.TrimPrefix(f.Path, root+"/")
		if want[name]+want[name+"/"] != f.Kind || f.Bytes != 3 || f.AtLeast || f.Modified.IsZero() {
			t.Errorf("listed %+v", f)
		}
	}
	if len(*files) != len(want) {
		t.Errorf("listed %d files, want %d: %v", len(*files), len(want), *files)
	}
	if l.List(t.Context()) != files {
		t.Error("an unchanged list compares as different")
	}
}

func TestLargeDirectoryIsMeasuredInStepsAndRarely(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		first := dir + "/blobs.old/0x00/0.blob"
		write(t, first)
		for i := range stepEntries {
			if err := os.Link(first, fmt.Sprint(first, i)); err != nil {
				t.Fatal(err)
			}
		}
		l, all := New(dir+"/Data.fs", dir+"/blobs", ""), int64(3*(stepEntries+1))
		if f := (*l.List(t.Context()))[0]; !f.AtLeast || f.Bytes >= all {
			t.Errorf("one call has measured %+v", f)
		}
		want := func(bytes int64) {
			t.Helper()
			if f := (*l.Measure(t.Context(), nil))[0]; f.AtLeast || f.Bytes != bytes {
				t.Errorf("measured %+v, want %d bytes", f, bytes)
			}
		}
		want(all)
		write(t, dir+"/blobs.old/0x00/another.blob")
		want(all)
		want(all)
		time.Sleep(time.Hour)
		l.List(t.Context())
		want(all + 3)
	})
}

func TestHungDiskLeavesThePreviousList(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		write(t, dir+"/Data.fs.old")
		l := New(dir+"/Data.fs", "", "")
		before, hung := l.List(t.Context()), make(chan struct{})
		defer close(hung)
		write(t, dir+"/Data.fs.tr0")
		if l.disk.Do(t.Context(), listTimeout, func() error { <-hung; return nil }) == nil || l.List(t.Context()) != before {
			t.Error("a disk that hangs was read again")
		}
	})
}
