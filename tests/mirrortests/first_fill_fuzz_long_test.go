//go:build long

package mirrortests

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

// FuzzByteCopy changes the headers in a log without sums, and copies that as bytes and by records. Both methods must
// have the same outcome. Each edit has three bytes: a page, an offset from the start of its transaction, and a mask.
func FuzzByteCopy(f *testing.F) {
	const record = 23 // its offset in a transaction without metadata
	for _, edits := range [][]byte{
		{},
		{20, atStatus, ' ' ^ 'p'},
		{8, 1, 0x1e}, // a tid that steps back
		{25, 1, 0x36, 25, record + atTransaction + 7, 4},
		{25, 1, 0x36, 25, record + atSerial + 1, 0x36}, // in the header and in the record
		{25, 1, 0x36, 25, record + atSerial + 1, 0x36, 26, 1, 0x36, 26, record + atSerial + 1, 0x36},
		{6, 7, 4, 6, record + atSerial + 7, 4}, // the tid of a later transaction
		{23, record + atPrevious + 7, 1},
		{8, record + 7, 4, 25, record + atTransaction + 7, 1},
	} {
		f.Add(edits)
	}
	f.Fuzz(func(t *testing.T, edits []byte) {
		onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
			f.editPages(func(log []byte, recordOf func(page int) int) {
				var starts [30]int
				for page := range starts {
					starts[page] = recordOf(page) - record
				}
				for edit := range slices.Chunk(edits[:len(edits)/3*3], 3) {
					log[starts[int(edit[0])%len(starts)]+int(edit[1])%(record+atBack)] ^= edit[2]
				}
			})
			if !f.isAccepted() {
				wantSame(t, "the intact log is refused", len(edits) == 0, false)
				return
			}
			if byRecords, asBytes := f.fillByBothMethods(); (byRecords == nil) != (asBytes == nil) {
				t.Errorf("by records: %v\nas bytes: %v", byRecords, asBytes)
			}
		})
	})
}

// isAccepted reports whether a mirror accepts a copy of the first backend's files, beside an empty backend.
func (f *firstFill) isAccepted() bool {
	dir := f.t.TempDir()
	wantSame(f.t, "copy", os.CopyFS(dir, os.DirFS(f.dirs[0])), nil)
	b := filestorage.Backend("b1", filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	empty := filestorage.Backend("b2", filepath.Join(f.t.TempDir(), "Data.fs"), filestorage.Options{BlobDir: f.t.TempDir()})
	cfg := raidstorage.Config{
		Backends: []raidstorage.Backend{b, empty}, Membership: new(raidstorage.MemoryRegister), AutoRecover: raidstorage.AutoRecoverOff,
	}
	m, err := raidstorage.Open(f.t.Context(), cfg)
	if err != nil {
		f.t.Log(err)
		return false
	}
	wantSame(f.t, "close", m.Close(), nil)
	return true
}
