package blobstore

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/storage"
)

// A comparison merges two listings, so it would copy a blob that is out of order, and overlook one that a page skips.
func TestOrderedWalkResumesAtAnyObject(t *testing.T) {
	want := []Name{{2, 0x0300000000000001}, {0xff, 0x0300000000000002}, {0x100, 0x0300000000000001}, {0x1ff, 0x0300000000000001}, {0x10001, 0x0300000000000001}}
	for layout, levels := range map[string]int{"bushy": 8, "lawn": 1} {
		dir := t.TempDir()
		err := os.WriteFile(filepath.Join(dir, blobdir.Marker), []byte(layout), 0o600)
		for _, name := range want {
			path := filepath.Join(dir, blobdir.File(layout, name.OID, name.TID))
			err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600))
		}
		d, failure := openDirectory(dir, true, false)
		if err = errors.Join(err, failure); err != nil {
			t.Fatal(err)
		}
		for i, from := range []storage.OID{0, 3, 0x100, 0x1ff, 0x200, 0x10002} {
			var got []Name
			_, err := d.walkInOrder(dir, 0, levels, from, func(name Name) (bool, error) { got = append(got, name); return true, nil })
			if err != nil || !slices.Equal(got, want[i:]) {
				t.Errorf("%s from %v: %v, %v", layout, from, got, err)
			}
		}
	}
}
