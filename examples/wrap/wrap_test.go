package wrap_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/examples/wrap"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// forwardedCapabilities is the set of optional interfaces that a Compressed forwards from its inner storage.
const forwardedCapabilities = storagetest.RecordIterator | storagetest.Undoer | storagetest.Historian | storagetest.BlobLoader | storagetest.Notifier | storagetest.Truncater |
	storagetest.Packer | storagetest.GarbageFinder | storagetest.KeptFinder | storagetest.StagedPacker | storagetest.PackEstimator | storagetest.Sizer

// TestCompressedConforms runs the conformance suite on the wrapper. Your own storage needs only the
// same few lines.
func TestCompressedConforms(t *testing.T) {
	t.Parallel()
	type pair struct {
		*wrap.Compressed
		memory *memstorage.Storage
	}
	over := func(m *memstorage.Storage) raidstorage.Storage { return &pair{wrap.Compress(m), m} }
	storagetest.Run(t, storagetest.Fixture{
		Open: func(testing.TB) raidstorage.Storage {
			m := memstorage.New("mem")
			m.References = wrap.References
			return over(m)
		},
		Reopen: func(t testing.TB, s raidstorage.Storage) raidstorage.Storage {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			return over(s.(*pair).memory.Another("mem"))
		},
		Second: func(_ testing.TB, s raidstorage.Storage) raidstorage.Storage {
			return over(s.(*pair).memory.Another("second"))
		},
		Capabilities: forwardedCapabilities,
	})
}

func TestCompressedHasTheCapabilitiesOfTheInnerStorage(t *testing.T) {
	t.Parallel()
	// A mirror can neither truncate nor stage a pack, and supports undo only if its backends do.
	mirror := open(t, memstorage.New("a"), memstorage.New("b"))
	if got, want := storagetest.CapabilitiesOf(wrap.Compress(mirror)), forwardedCapabilities&^(storagetest.Truncater|storagetest.StagedPacker); got != want {
		t.Errorf("over a mirror: %v, want %v", got, want)
	}
	if _, err := raidstorage.Can[storage.Referrer](wrap.Compress(memstorage.New("c"))); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("an interface that the wrapper has not considered: %v", err)
	}
}

// TestCompressedBackendMirrorsAPlainOne shows why the wrapper goes between the mirror and a
// backend: the mirror compares records, not stored bytes.
func TestCompressedBackendMirrorsAPlainOne(t *testing.T) {
	t.Parallel()
	plain, packed := memstorage.New("plain"), memstorage.New("packed")
	mirror := open(t, plain, wrap.Compress(packed))
	for i := range 20 {
		store(t, mirror, raidstorage.OID(i%3), strings.Repeat(fmt.Sprint(i), 1000))
	}
	if c := mirror.Status().Condition; c != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", c, mirror.Status().Reason)
	}
	if diff := cmp.Diff(logOf(t, plain), logOf(t, wrap.Compress(packed))); diff != "" {
		t.Errorf("the logs differ (-plain +compressed):\n%s", diff)
	}
	small, large := size(t, packed), size(t, plain)
	if small > large/2 {
		t.Errorf("compressed: %d bytes, plain: %d", small, large)
	}
}

func TestDamagedRecordsAreSeen(t *testing.T) {
	t.Parallel()
	inner := storagetest.Faulty(memstorage.New("mem"))
	s := wrap.Compress(inner)
	store(t, s, 1, strings.Repeat("text ", 100))
	store(t, inner, 2, "\x05") // a length without data
	store(t, inner, 3, strings.Repeat("\xff", 20))
	for _, oid := range []raidstorage.OID{2, 3} {
		_, err := s.LoadBefore(t.Context(), oid, raidstorage.MaxTID)
		if _, ok := errors.AsType[*raidstorage.CorruptError](err); !ok {
			t.Errorf("object %v: %v, want a CorruptError", oid, err)
		}
	}
	if _, err := s.LoadBefore(t.Context(), 1, raidstorage.MaxTID); err != nil {
		t.Error(err)
	}
}

// open opens a mirror over storages that outlive it.
func open(t *testing.T, storages ...raidstorage.Storage) *raidstorage.Mirror {
	t.Helper()
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	for i, s := range storages {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{
			Name: fmt.Sprint("b", i+1),
			Open: func(context.Context) (raidstorage.Storage, error) { return s, nil },
		})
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

// store overwrites an object.
func store(t *testing.T, s raidstorage.Storage, oid raidstorage.OID, data string) {
	t.Helper()
	storagetest.Commit(t, s, map[raidstorage.OID]string{oid: data})
}

func logOf(t *testing.T, s raidstorage.Storage) []storagetest.LogTransaction {
	t.Helper()
	l, err := storagetest.Log(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func size(t *testing.T, s raidstorage.Sizer) int64 {
	t.Helper()
	_, bytes, err := s.Size(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return bytes
}

// The mirror is idle, so only its health check can detect the loss.
func TestALostDiskIsNoticedThroughTheWrapper(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	file, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	checker, err := raidstorage.Can[storage.Checker](wrap.Compress(file))
	if err != nil {
		t.Fatal(err)
	}
	if err := checker.Check(t.Context()); err != nil {
		t.Error(err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := checker.Check(t.Context()); err == nil {
		t.Error("Check succeeded, although the file was removed")
	}
}
