package running_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestManyMirrorsDivideTheDefaultCacheMemory(t *testing.T) {
	t.Parallel()
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage large>\ncache-size 1GB\n<mappingstorage a/>\n</raidstorage>\n"
	for i := range 16 {
		text += fmt.Sprintf("<raidstorage m%d>\n<mappingstorage a/>\n</raidstorage>\n", i)
	}
	for _, s := range configtest.Load(t, text, nil).Storages {
		want := int64(16 << 20)
		if s.Name == "large" {
			want = 1 << 30
		}
		if got := s.Kind.(*config.Mirror).CacheBytes; got != want {
			t.Errorf("mirror %s has a cache of %d bytes, want %d", s.Name, got, want)
		}
	}
}

func TestExportedBackendsHaveACache(t *testing.T) {
	t.Parallel()
	dir, logger := t.TempDir(), slog.New(slog.DiscardHandler)
	c := hosted(t, dir, file(dir, "a", "host one\n"))
	exporters, err := running.Export(t.Context(), c, c.StorageNames(), logger)
	if err != nil {
		t.Fatal(err)
	}
	defer exporters["main/a"].Close()
	o, err := running.OpenTerm(t.Context(), c, new(oneTerm), exporters, logger, opening.Start{})
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	m := o.Mirrors["main"]
	storagetest.Commit(t, m, map[storage.OID]string{1: "cached"})
	mirrorfixture.WantData(t, m, 1, "cached")

	path := configtest.MirrorOf(c).Members[0].Kind.(*config.FileStorage).Path
	data, readErr := os.ReadFile(path)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err := errors.Join(readErr, err); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte("stored"), int64(bytes.Index(data, []byte("cached")))); err != nil {
		t.Fatal(err)
	}
	mirrorfixture.WantData(t, m, 1, "cached")
}
