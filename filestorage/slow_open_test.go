package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// slowFile takes a second for each piece that is read further on.
type slowFile struct {
	filestorage.File
	farthest int64
}

func (f *slowFile) ReadAt(b []byte, off int64) (int, error) {
	if off > f.farthest {
		f.farthest = off
		time.Sleep(time.Second)
	}
	return f.File.ReadAt(b, off)
}

// TestALongFileIsOpenedHoweverLongItTakes: the mirror waits for 20 seconds, but not for a
// file that is being read. That is all of it if its index is lost, or was written by Python.
func TestALongFileIsOpenedHoweverLongItTakes(t *testing.T) {
	t.Parallel()
	for _, index := range []bool{false, true} {
		t.Run(fmt.Sprint("index=", index), func(t *testing.T) {
			t.Parallel()
			long := temp(t)
			for i := range 500 {
				put(t, long, storage.OID(i), storagetest.Pickled(string(bytes.Repeat([]byte("x"), 8<<10))))
			}
			if err := long.Close(); err != nil {
				t.Fatal(err)
			}
			path := t.TempDir() + "/Data.fs"
			data := read(t, long.Name())
			write(t, path, data)
			if index {
				saved := read(t, long.Name()+".index")
				positions, _, err := filestorage.ReadIndex(bytes.NewReader(saved), int64(len(saved)))
				var b bytes.Buffer
				if err := errors.Join(err, filestorage.WriteIndex(&b, positions, int64(len(data)))); err != nil {
					t.Fatal(err)
				}
				write(t, path+".index", b.Bytes())
			}
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				m, err := raidstorage.Open(t.Context(), raidstorage.Config{
					Membership: &raidstorage.MemoryRegister{}, Timeouts: raidstorage.Timeouts{Open: 20 * time.Second},
					Backends: []storage.Backend{{Name: "a", Open: func(ctx context.Context) (storage.Storage, error) {
						return filestorage.OpenWith(ctx, path, filestorage.Options{Durability: filestorage.NoSync},
							func(f filestorage.File) filestorage.File { return &slowFile{File: f} })
					}}},
				})
				if err != nil {
					t.Fatal(err)
				}
				if took := time.Since(began); took < 40*time.Second {
					t.Errorf("it took no more than %v", took)
				}
				// What was learned is kept at once: the next start is quick, also after a crash.
				kept := read(t, path+".index")
				if err := m.Close(); err != nil {
					t.Error(err)
				}
				write(t, path+".index", kept)
				began = time.Now()
				again, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync},
					func(f filestorage.File) filestorage.File { return &slowFile{File: f} })
				if err != nil {
					t.Fatal(err)
				}
				if took := time.Since(began); took > 20*time.Second {
					t.Errorf("the next one took %v", took)
				}
				again.Close()
			})
		})
	}
}
