package transform_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// touchedMirror returns the configuration of a stopped mirror, and the directories of its backends. The first has then
// been written to without its codecs.
func touchedMirror(t *testing.T, backends, codecs int) (cfg raidstorage.Config, dirs []string) {
	t.Helper()
	cfg.StateDir = t.TempDir()
	for range backends {
		dir := t.TempDir()
		b := fileIn(dir)
		for i := range codecs {
			b = raidstorage.WithCodec(b, xor(i+1))
		}
		dirs = append(dirs, dir)
		cfg.Backends = append(cfg.Backends, b)
	}
	m := start(t, cfg)
	storagetest.Commit(t, m, map[storage.OID]string{1: "one", 2: "two"})
	testutil.Must(t, m.Close())
	file := open(t, fileIn(dirs[0]))
	storagetest.Commit(t, file, map[storage.OID]string{2: "stray"})
	testutil.Must(t, file.Close())
	return cfg, dirs
}

func start(t *testing.T, cfg raidstorage.Config) *raidstorage.Mirror {
	t.Helper()
	m, err := raidstorage.Open(t.Context(), cfg)
	testutil.Must(t, err)
	t.Cleanup(func() { _ = m.Close() })
	return m
}

func TestBackendThatWasWrittenWithoutItsCodecStaysOut(t *testing.T) {
	t.Parallel()
	for _, codecs := range []int{1, 2} {
		cfg, dirs := touchedMirror(t, 2, codecs)
		touched := cfg.Backends[0].Name
		m := start(t, cfg)
		wantRecord(t, m, 2, "two")
		storagetest.Commit(t, m, map[storage.OID]string{3: "later"})
		wantError(t, m.Recover(t.Context(), touched), "move this backend's files away")

		testutil.Must(t, os.Rename(dirs[0], filepath.Join(t.TempDir(), "aside")))
		testutil.Must(t, os.Mkdir(dirs[0], 0o700))
		testutil.Must(t, m.Recover(t.Context(), touched))
		testutil.Must(t, m.Disable(t.Context(), cfg.Backends[1].Name, "to read from the other"))
		wantRecord(t, m, 2, "two")
	}
}

func TestOnlyBackendStartsAfterAWriteWithoutItsCodec(t *testing.T) {
	t.Parallel()
	for _, backends := range []int{1, 2} {
		cfg, _ := touchedMirror(t, backends, 1)
		cfg.Backends = cfg.Backends[:1]
		wantRecord(t, start(t, cfg), 1, "one")
	}
}

func TestWriteWithoutTheCodecNeedsForceToReplaceAnAbsentBackend(t *testing.T) {
	t.Parallel()
	cfg, dirs := touchedMirror(t, 2, 1)
	testutil.Must(t, os.RemoveAll(dirs[1]))
	cfg.Timeouts.Open = time.Second
	_, err := raidstorage.Open(t.Context(), cfg)
	wantError(t, err, "name it in Config.Force")
	cfg.Force = []string{cfg.Backends[0].Name}
	wantRecord(t, start(t, cfg), 1, "one")
}

func TestStartDoesNotWaitForABackendThatWasWrittenWithoutItsCodec(t *testing.T) {
	t.Parallel()
	cfg, _ := touchedMirror(t, 2, 1)
	cfg.StateDir = t.TempDir()
	cfg.Timeouts.Open = time.Hour
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := raidstorage.Open(ctx, cfg)
	wantError(t, err, "-force "+cfg.Backends[1].Name)
	if strings.Contains(err.Error(), "is mounted") || strings.Contains(err.Error(), "the key") {
		t.Errorf("the error suggests another cause: %v", err)
	}
}

func TestWrongKeyHasItsOwnHint(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cfg := raidstorage.Config{StateDir: t.TempDir(), Backends: []storage.Backend{raidstorage.WithCodec(fileIn(dir), xor(1))}}
	m := start(t, cfg)
	storagetest.Commit(t, m, map[storage.OID]string{1: "one"})
	testutil.Must(t, m.Close())
	cfg.Backends[0] = raidstorage.WithCodec(fileIn(dir), xor(2))
	for _, cfg.StateDir = range []string{cfg.StateDir, t.TempDir()} {
		_, err := raidstorage.Open(t.Context(), cfg)
		wantError(t, err, "with the codec and the key that it was filled with")
		if !errtype.Is[*storage.InvalidError](err) {
			t.Errorf("a program cannot distinguish this error from an outage: %v", err)
		}
	}
}

// A program that gave up here would miss the end of the outage, which is all that the mirror needs.
func TestOutageBesideABackendThatStaysOutIsNoWrongKey(t *testing.T) {
	t.Parallel()
	dirs := []string{t.TempDir(), t.TempDir()}
	cfg := raidstorage.Config{StateDir: t.TempDir()}
	for _, dir := range dirs {
		cfg.Backends = append(cfg.Backends, raidstorage.WithCodec(fileIn(dir), xor(1)))
	}
	m := start(t, cfg)
	storagetest.Commit(t, m, map[storage.OID]string{2: "two"})
	testutil.Must(t, m.Close())
	cfg.Backends[0] = raidstorage.WithCodec(fileIn(dirs[0]), xor(2))
	testutil.Must(t, start(t, cfg).Close())

	working := cfg.Backends[1].Open
	cfg.Backends[1].Open = func(ctx context.Context) (storage.Storage, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	cfg.Timeouts.Open = time.Second
	_, err := raidstorage.Open(t.Context(), cfg)
	wantError(t, err, "another codec or key")
	if errtype.Is[*storage.InvalidError](err) {
		t.Errorf("a program takes this outage for a wrong key: %v", err)
	}
	cfg.Backends[1].Open = working
	wantRecord(t, start(t, cfg), 2, "two")
}

// pythonLike stands for Python's server: it packs, but takes neither a list of garbage nor a decoder.
type pythonLike struct {
	storage.Storage
	storage.Packer
	storage.RecordIterator
}

func TestPackWithGarbageCollectionIsNotAppliedToHalfAMirror(t *testing.T) {
	t.Parallel()
	memory, file := memstorage.New("server"), fileIn(t.TempDir())
	m := openMirror(t, &raidstorage.MemoryRegister{}, file, raidstorage.WithCodec(opening(pythonLike{memory, memory, memory}), xor(1)))
	storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("root"), 1: storagetest.Pickled("garbage")})
	tid := storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("later")})
	wantError(t, m.Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}), "pack without GC")
	testutil.Must(t, m.Disable(t.Context(), m.Status().Backends[1].Name, "to read from the file"))
	wantRecord(t, m, 1, storagetest.Pickled("garbage"))
}

func TestPackWithGarbageCollectionIsRefusedForABackendThatIsNotInSync(t *testing.T) {
	t.Parallel()
	for _, role := range []storage.Role{storage.RoleFull, storage.RoleAsync} {
		memory := memstorage.New("server")
		server := raidstorage.WithCodec(opening(pythonLike{memory, memory, memory}), xor(1))
		m := openMirror(t, &raidstorage.MemoryRegister{}, fileIn(t.TempDir()), server)
		name := m.Status().Backends[1].Name
		if role == storage.RoleAsync {
			testutil.Must(t, m.Demote(t.Context(), name))
		} else {
			testutil.Must(t, m.Disable(t.Context(), name, "maintenance"))
		}
		tid := storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("root"), 1: storagetest.Pickled("garbage")})
		wantError(t, m.Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}), "pack without GC")
		testutil.Must(t, m.Pack(t.Context(), storage.PackOptions{Through: tid}))
	}
}
