package filestorage_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestCheckReportsARemovedOrReplacedDataFile(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(path string) error{
		"renamed": func(path string) error { return os.Rename(path, path+".away") },
		"removed": os.Remove,
		"replaced": func(path string) error {
			return os.Rename(path+".other", path)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "Data.fs")
			s := openFor(t, path, filestorage.Options{BlobDir: filepath.Join(t.TempDir(), "blobs")})
			put(t, s, 0, storagetest.Pickled("one"))
			write(t, path+".other", read(t, path))
			put(t, s, 0, storagetest.Pickled("two"))
			if err := s.Check(t.Context()); err != nil {
				t.Fatalf("a sound storage: %v", err)
			}
			if err := lose(path); err != nil {
				t.Fatal(err)
			}
			if err := s.Check(t.Context()); err == nil || !strings.Contains(err.Error(), path+" was renamed, removed or replaced") {
				t.Errorf("Check: %v", err)
			}
			_, err := s.Begin(t.Context(), storage.Meta{})
			wantErr[*storage.ReadOnlyError](t, err)
			if err := s.Close(); err != nil {
				t.Error(err)
			}
			if _, err := os.Lstat(path + ".index"); err == nil {
				t.Error("the index of the old file was saved beside the new one")
			}
		})
	}
}

// Otherwise a mirror reports its last backend as healthy, while every commit fails.
func TestCheckKeepsFailingAfterTheDataFileIsRenamedBack(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 0, storagetest.Pickled("one"))
	for _, names := range [][2]string{{path, path + ".away"}, {path + ".away", path}} {
		if err := os.Rename(names[0], names[1]); err != nil {
			t.Fatal(err)
		}
		if s.Check(t.Context()) == nil {
			t.Errorf("Check passes after the rename to %s", names[1])
		}
	}
	_, err := s.Begin(t.Context(), storage.Meta{})
	wantErr[*storage.ReadOnlyError](t, err)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	put(t, openFor(t, path, filestorage.Options{}), 0, storagetest.Pickled("two"))
}

// Another program empties or overwrites the open file. The storage must not commit after that, and
// must leave the new content unchanged.
func TestNothingIsWrittenToAFileThatWasOverwritten(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"nothing", "an older state", "another database"} {
		for _, checked := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, checked %v", name, checked), func(t *testing.T) {
				t.Parallel()
				path := filepath.Join(t.TempDir(), "Data.fs")
				s := openFor(t, path, filestorage.Options{})
				put(t, s, 0, storagetest.Pickled("one"))
				var over []byte
				switch name {
				case "an older state":
					over = read(t, path)
				case "another database":
					other := filepath.Join(t.TempDir(), "Data.fs")
					o := openFor(t, other, filestorage.Options{})
					put(t, o, 0, storagetest.Pickled(strings.Repeat("another", 500)))
					over = read(t, other)
				}
				put(t, s, 0, storagetest.Pickled("two"))
				if err := s.Check(t.Context()); err != nil {
					t.Fatalf("a sound storage: %v", err)
				}
				write(t, path, over) // the same file
				if checked {
					if err := s.Check(t.Context()); err == nil || !strings.Contains(err.Error(), path+" was emptied or overwritten") {
						t.Errorf("Check: %v", err)
					}
				}
				txn, err := s.Begin(t.Context(), storage.Meta{})
				if err == nil {
					if err = txn.Store(t.Context(), 5, 0, []byte("x")); err == nil {
						_, err = txn.Vote(t.Context())
					}
				}
				wantErr[*storage.ReadOnlyError](t, err)
				if err := s.Close(); err != nil {
					t.Error(err)
				}
				if !bytes.Equal(read(t, path), over) {
					t.Error("the storage modified the overwritten file")
				}
				if _, err := os.Lstat(path + ".index"); err == nil {
					t.Error("the index of what was there before was saved")
				}
			})
		}
	}
}

func TestCheckReportsAMissingBlobDirectory(t *testing.T) {
	t.Parallel()
	blobs := filepath.Join(t.TempDir(), "blobs")
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{BlobDir: blobs})
	if err := os.Rename(blobs, blobs+".away"); err != nil {
		t.Fatal(err)
	}
	if err := s.Check(t.Context()); err == nil || !strings.Contains(err.Error(), blobs) {
		t.Errorf("Check: %v", err)
	}
	if err := os.Rename(blobs+".away", blobs); err != nil {
		t.Fatal(err)
	}
	if err := s.Check(t.Context()); err != nil {
		t.Errorf("Check fails after the blob directory has returned: %v", err)
	}
}

// A pack replaces the file at the path, which must not be mistaken for a loss.
func TestCheckPassesDuringAPack(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	done := make(chan struct{})
	checked := make(chan error, 1)
	go func() {
		for {
			select {
			case <-done:
				checked <- nil
				return
			default:
				if err := s.Check(t.Context()); err != nil {
					checked <- err
					return
				}
			}
		}
	}()
	for range 20 {
		put(t, s, 0, storagetest.Pickled("old"))
		last := put(t, s, 0, storagetest.Pickled("new"))
		if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
			t.Error(err)
		}
	}
	close(done)
	if err := <-checked; err != nil {
		t.Errorf("Check during a pack: %v", err)
	}
	put(t, s, 0, storagetest.Pickled("goes on"))
}

// The last transaction is dropped because it wrote only garbage.
func TestCheckPassesAfterAPackDropsTheLastTransaction(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 0, storagetest.Pickled("root"))
	last := put(t, s, 5, storagetest.Pickled("garbage"))
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	if err := s.Check(t.Context()); err != nil {
		t.Error(err)
	}
	after := put(t, s, 6, "goes on")
	// The same holds if the end is truncated, and new transactions restore the file's length.
	if err := s.TruncateAfter(t.Context(), 0, after); err != nil {
		t.Fatal(err)
	}
	put(t, s, 0, storagetest.Pickled("tool"))
	if err := errors.Join(s.Check(t.Context()), s.Close()); err != nil {
		t.Error(err)
	}
}

// The lock file is removed while the storage is open.
func TestOneWriterWithoutALockFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	last := put(t, s, 0, storagetest.Pickled("old"))
	for _, packed := range []bool{false, true} {
		if packed {
			put(t, s, 0, storagetest.Pickled("new"))
			if err := s.Pack(t.Context(), storage.PackOptions{Through: last + 1<<40, GC: true}); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.Remove(path + ".lock"); err != nil {
			t.Fatal(err)
		}
		_, err := filestorage.Open(t.Context(), path, filestorage.Options{})
		wantErr[*filestorage.LockedError](t, err)
		openFor(t, path, filestorage.Options{ReadOnly: true})
	}
	old := openFor(t, path+".old", filestorage.Options{})
	if err := old.Close(); err != nil {
		t.Error(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	openFor(t, path, filestorage.Options{})
}
