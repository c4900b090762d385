package remote_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// replaceSecondDisk disables the second host's backend, and empties it.
func (p *pair) replaceSecondDisk(m *raidstorage.Mirror) {
	if err := m.Disable(p.Context(), "two", "new disk"); err != nil {
		p.Fatal(err)
	}
	p.kill("two")
	p.dirs[1] = testutil.MemoryDir(p)
	p.start("two", p.dirs[1])
}

// wantByteCopy resyncs the second backend, and compares the given files.
func (p *pair) wantByteCopy(m *raidstorage.Mirror, files ...string) {
	p.Helper()
	if err := m.Recover(p.Context(), "two"); err != nil {
		p.Fatal(err)
	}
	for _, name := range files {
		one, errOne := os.ReadFile(filepath.Join(p.dirs[0], name))
		two, errTwo := os.ReadFile(filepath.Join(p.dirs[1], name))
		if name == "Data.fs" { // the abort of the vote that has locked it may be on its way
			two = two[:min(len(one), len(two))]
		}
		if err := errors.Join(errOne, errTwo); err != nil || !bytes.Equal(one, two) {
			p.Errorf("%s differs: %v", name, err)
		}
	}
}

func TestByteCopyBetweenHosts(t *testing.T) {
	t.Parallel()
	for _, leader := range []string{"one", "two", "three"} {
		t.Run(leader, func(t *testing.T) {
			p := newPairIn(t, testutil.MemoryDir)
			m := p.lead(leader, nil)
			p.replaceSecondDisk(m)
			var blobs []string
			for i, size := range []int{5, 0, 300 << 10, 7} {
				oid := storage.OID(10 + i)
				tid := storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
					return raidstorage.StoreBlob(t.Context(), txn, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(strings.Repeat("b", size)))
				})
				blobs = append(blobs, filepath.Join("blobs", blobdir.File(blobdir.Bushy, oid, tid)))
				storagetest.Commit(t, m, map[storage.OID]string{1: strings.Repeat("x", 150<<10), 2: ".eencrypted"})
			}
			if err := os.Remove(filepath.Join(p.dirs[0], blobs[0])); err != nil {
				t.Fatal(err)
			}
			p.wantByteCopy(m, append(blobs[1:], "Data.fs")...)
			testutil.Eventually(t, time.Minute, time.Millisecond, "the loss is recorded", func() bool { return m.Status().Membership.LostBlobs != nil })
			storagetest.Commit(t, m, map[storage.OID]string{1: "afterwards"})
			p.wantEqualFiles()
		})
	}
}

func TestLaterTermFencesAByteCopyAndResumesIt(t *testing.T) {
	t.Parallel()
	p := newPairIn(t, testutil.MemoryDir)
	var source storage.Storage
	m := p.lead("one", func(s storage.Storage) storage.Storage {
		if strings.HasPrefix(s.Name(), p.dirs[0]) {
			source = s
		}
		return s
	})
	p.replaceSecondDisk(m)
	for range 6 {
		storagetest.Commit(t, m, map[storage.OID]string{1: strings.Repeat("x", 150<<10)})
	}
	o := dialOptions(t, p.address("two"), 1)
	o.Member = "main/two"
	target := native.Of(dial(t, o)).Bytes
	prefix, _ := target.Prefix(t.Context())
	size := func() int {
		data, _ := os.ReadFile(filepath.Join(p.dirs[1], "Data.fs"))
		return len(data)
	}
	fencedAt := 0
	_, err := target.AppendBytes(t.Context(), func(yield func(native.Piece) bool) {
		for piece := range native.Of(source).Bytes.ReadBytes(t.Context(), prefix, storage.MaxTID) {
			if piece.Pos > 400<<10 && fencedAt == 0 {
				testutil.Eventually(t, time.Minute, time.Millisecond, "a piece arrives", func() bool { return size() > 150<<10 })
				export(t, p.exporters["two"], 2)
				fencedAt = size()
			}
			if !yield(piece) {
				return
			}
		}
	})
	if err == nil || size() != fencedAt {
		t.Fatalf("the file has grown from %d to %d bytes: %v", fencedAt, size(), err)
	}
	m.Close()
	p.wantByteCopy(p.lead("two", nil), "Data.fs")
}
